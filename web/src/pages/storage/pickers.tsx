/** Fields that list what a storage can be built on. */

import { useState } from "preact/hooks";
import { errorText, get, type Params, url } from "@/api";
import { splitList } from "@/lib/format";
import { t } from "@/lib/i18n";
import { onlineNodes } from "@/state";
import { Button, type Field, listOptions, type Values } from "@/ui";
import "@/styles/admin.css";

type Found = Record<string, string>;

export const STORAGE_NAME: Partial<Field> = {
  hint: t`Letters, digits, -, _ and dots. It starts with a letter and ends with a letter or digit.`,
  validate: (value) =>
    !/^[a-z][\w.-]*[a-z0-9]$/i.test(String(value)) &&
    t`Use at least two letters, digits, -, _ or dots, without spaces. Start with a letter, and end with a letter or digit.`,
};

/** Scan from a node that will use the storage. */
const scanNode = ({ nodes }: Values) =>
  splitList(nodes).find((node) => onlineNodes.value.includes(node)) ?? onlineNodes.value[0];
const scanPath = (values: Values, type: string) => url`/nodes/${scanNode(values)}/scan/${type}`;

interface ScanProps {
  path: string;
  params: Params;
  noun: string;
  column: string;
  choose: (value: string) => void;
}

/** Scanning while the user types would send partial passwords, and contact partial addresses. */
function Scan({ path, params, noun, column, choose }: ScanProps) {
  const [result, setResult] = useState<Found[] | string>([]);
  async function run() {
    setResult(t`Scanning…`);
    const found = await get<Found[]>(path, params).catch(errorText);
    setResult(found.length ? found : t`The server lists no ${noun}.`);
  }
  const disabled = !(params.server || params.portal) && t`Enter the server's address first`;
  return (
    <div class="scan-results">
      <Button label={t`List ${noun}`} disabled={disabled} run={run} />
      {typeof result === "string" ? (
        <small role="status">{result}</small>
      ) : (
        result.map(({ [column]: name, ...details }) => (
          <span key={name}>
            <button type="button" class="link" onClick={() => choose(name)}>
              {name}
            </button>{" "}
            <small>{Object.values(details).join(" ")}</small>
          </span>
        ))
      )}
    </div>
  );
}

function remote(type: string, name: string, noun: string, column: string, ...inputs: string[]) {
  const note: Field["note"] = (values, set) => {
    const params = Object.fromEntries(inputs.map((input) => [input, values[input] || undefined]));
    const props = { path: scanPath(values, type), params, noun, column };
    return <Scan key={JSON.stringify(params)} {...props} choose={(value) => set(name, value)} />;
  };
  return { [name]: { note } };
}

function local(type: string, column: string, needsGroup = false): Partial<Field> {
  return {
    type: "text",
    dependsOn: needsGroup ? ["nodes", "vgname"] : ["nodes"],
    options: (values) =>
      needsGroup && !values.vgname
        ? []
        : listOptions(scanPath(values, type), column, { vg: needsGroup ? values.vgname : undefined })(),
    note: (values) => <small>{t`The list is from ${scanNode(values)}.`}</small>,
  };
}

/** By storage type and field name. */
export const PICKERS: Record<string, Record<string, Partial<Field>>> = {
  nfs: remote("nfs", "export", t`exports`, "path", "server"),
  cifs: remote("cifs", "share", t`shares`, "share", "server", "username", "password", "domain"),
  iscsi: remote("iscsi", "target", t`targets`, "target", "portal"),
  lvm: { vgname: local("lvm", "vg") },
  lvmthin: { vgname: local("lvm", "vg"), thinpool: local("lvmthin", "lv", true) },
  zfspool: { pool: local("zfs", "pool") },
};
