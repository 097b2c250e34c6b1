/** The wizard that sets Ceph up, and the form that joins an existing cluster. */
import { post, type Result, useApi } from "@/api";
import { bytes, capitalize } from "@/lib/format";
import { t, verbatim } from "@/lib/i18n";
import { type Field, Loaded, Notice, openForm, type Values } from "@/ui";
import { checkbox, copyFields, disksOf, onlineNodes } from "./shared";

const PATH = "/cluster/ceph/setup";

function Plan({ values }: { values: Values }) {
  const query = useApi<Result<typeof PATH>>(PATH, values, { live: false });
  return (
    <Loaded query={query}>
      {({ problems, warnings, steps, raw_bytes, usable_bytes }) => (
        <>
          {[...problems, ...warnings].map((text) => (
            <Notice key={text} tone={problems.includes(text) ? "error" : "warning"}>
              <p>{text}</p>
            </Notice>
          ))}
          {problems.length === 0 && (
            <>
              <ol aria-label={t`Plan`}>
                {steps.map((text) => (
                  <li key={text}>{capitalize(text)}</li>
                ))}
              </ol>
              <p>{t`Ceph will have ${bytes(raw_bytes)}, of which guests can use ${bytes(usable_bytes)}.`}</p>
            </>
          )}
        </>
      )}
    </Loaded>
  );
}

async function allDisks() {
  const lists = onlineNodes().map(async (node) =>
    // The plan tells the OSDs of an earlier attempt from other volume groups.
    (await disksOf(node, /LVM/)).map((disk) => ({
      ...disk,
      value: `${node}:${disk.value}`,
      label: `${node}:${disk.value}`,
    })),
  );
  return (await Promise.all(lists)).flat().filter(({ disabled }) => !disabled);
}

export function setUp() {
  const inStep = (step: string, fields: Field[]) => fields.map((field) => ({ ...field, step }));
  return openForm({
    title: t`Set up Ceph`,
    submitLabel: t`Erase the disks and set up`,
    danger: true,
    fields: [
      ...inStep(t`Disks`, [
        {
          name: "disks",
          label: t`Disks`,
          type: "multiselect",
          options: allDisks,
          required: true,
          wide: true,
          hint: t`Choose empty disks on at least three nodes.`,
        },
        checkbox("encrypted", t`Encrypt`),
      ]),
      ...inStep(t`Settings`, [
        { name: "pool", label: t`Pool and storage name`, placeholder: "ceph", wide: true },
        ...copyFields(),
        { name: "network", label: t`Public network`, placeholder: t`The cluster's network` },
        { name: "cluster-network", label: t`Network between OSDs`, placeholder: t`The public network` },
        { name: "monitors", label: t`Monitors`, type: "multiselect", options: onlineNodes(), advanced: true },
      ]),
    ],
    review: (values) => <Plan values={values} />,
    request: (values) => post(PATH, values),
  });
}

export function join() {
  const file = { type: "textarea", required: true, wide: true, secret: true } as const;
  return openForm({
    title: t`Join a Ceph cluster`,
    submitLabel: t`Join`,
    intro: t`Paste these two files of the existing cluster. Nothing in that cluster changes.`,
    fields: [
      { name: "config", label: verbatim("ceph.conf"), ...file },
      { name: "keyring", label: verbatim("ceph.client.admin.keyring"), ...file },
    ],
    request: (values) => post("/cluster/ceph/join", values),
  });
}
