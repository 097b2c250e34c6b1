/** The wizards that create VMs and containers. */

import { errorText, get, type Params, post, send, url } from "@/api";
import { t } from "@/lib/i18n";
import { can, link, navigate, nodes, route } from "@/state";
import { waitForTask } from "@/state/tasks";
import { type Field, IN_MAINTENANCE, openForm, placementOptions, toast, type Values } from "@/ui";
import { collapse, freeKey, withErrorKeys } from "./config";
import * as shared from "./fields";
import { assigned, GIB, QuotaLeft } from "./QuotaLeft";
import { Review } from "./review";
import { withRules } from "./rules";
import { DISK_FIELDS, isDiskField, mediumField, plannedDisks } from "./wizardParts";

const step = (name: string, fields: Field[]) => withErrorKeys(fields).map((field) => ({ ...field, step: name }));
const isWindows = (values: Values) => String(values.ostype).startsWith("win");

function generalStep(name: Field): Field[] {
  return step(t`General`, [
    name,
    shared.NEW_VMID,
    { name: "node", label: t`Node`, required: true, options: placementOptions },
    shared.POOL,
    shared.TAGS,
    { name: "start", label: t`Start after creation`, type: "checkbox" },
    shared.ON_BOOT,
    {
      name: "ha",
      label: t`Recover on another node after a failure (HA)`,
      type: "checkbox",
      when: () => can("/", "Sys.Console"),
    },
  ]);
}

function networkStep(type: "qemu" | "lxc"): Field[] {
  const nic = shared.nicFields(type, "net0").map((field) => ({ ...field, when: (values: Values) => values.network }));
  return step(t`Network`, [
    { name: "network", label: t`Connect to a network`, type: "checkbox", default: 1 },
    ...nic,
    ...(type === "lxc" ? shared.DNS : []),
  ]);
}

/** Choose hardware that the installer supports without extra drivers. */
function osDefaults(values: Values): Values {
  const preset = shared.osPreset(values.ostype);
  return {
    bios: preset.bios,
    tpm: preset.tpm,
    "machine.type": preset.machine,
    "agent.enabled": preset.agent,
    "disk0.bus": preset.bus,
    "net0.model": preset.nic,
    "cpu.cputype": preset.cpu,
    cores: preset.cores,
    memory: preset.memory,
    "disk0.size": preset.disk_gib,
  };
}

const VM_FIELDS = [
  ...generalStep({ name: "name", label: t`Name` }),
  ...step(t`System`, [
    { ...mediumField("iso", t`ISO image`, "iso"), placeholder: t`None`, errorKey: "ide2" },
    { ...shared.OS_TYPE, required: true, suggest: osDefaults },
    { ...shared.FIRMWARE, required: true },
    { ...shared.MACHINE, required: true },
    shared.DISPLAY,
    { ...mediumField("drivers", t`Driver ISO image`, "iso"), placeholder: t`None`, when: isWindows, advanced: true },
    { name: "tpm", label: "TPM 2.0", type: "checkbox", errorKey: "tpmstate0" },
    shared.AGENT,
  ]),
  ...step(t`Disks`, DISK_FIELDS),
  ...step(t`Resources`, [
    shared.CORES,
    shared.MEMORY,
    shared.CPU_TYPE,
    { ...shared.SOCKETS, advanced: true },
    { ...shared.BALLOON, advanced: true },
    shared.NUMA,
  ]),
  ...networkStep("qemu"),
];

function vmParams({ iso = "none", drivers, tpm, ...values }: Values): Params {
  const preset = shared.osPreset(values.ostype);
  const storage = values["disk0.storage"];
  const disks = plannedDisks(values);
  const drives = Object.fromEntries(disks.map(({ key, value }) => [key, value]));
  return {
    ...collapse(Object.fromEntries(Object.entries(values).filter(([name]) => !isDiskField(name)))),
    scsihw: preset.scsihw,
    ...drives,
    ide2: `${iso},media=cdrom`,
    [freeKey(drives, "sata")]: drivers && `${drivers},media=cdrom`,
    efidisk0: values.bios === "ovmf" ? `${storage}:1,efitype=4m,pre-enrolled-keys=${preset.secure_boot}` : undefined,
    tpmstate0: tpm ? `${storage}:1,version=v2.0` : undefined,
    boot: `order=${[disks[0]?.key, "ide2", values["net0.bridge"] && "net0"].filter(Boolean).join(";")}`,
  };
}

const CONTAINER_FIELDS = [
  ...generalStep({ name: "hostname", label: t`Hostname` }),
  ...step(t`System`, [
    { ...mediumField("ostemplate", t`Template`, "vztmpl"), required: true },
    { name: "password", label: t`Root password`, type: "password" },
    {
      name: "repeat",
      label: t`Repeat password`,
      type: "password",
      required: true,
      when: (values) => values.password,
      validate: (value, values) => value !== values.password && t`The passwords differ.`,
    },
    { name: "ssh-public-keys", label: t`SSH public keys`, type: "textarea" },
    {
      name: "unprivileged",
      label: t`Unprivileged`,
      type: "checkbox",
      default: 1,
      when: () => can("/", "Sys.Modify"),
      hint: t`In a privileged container, root can take over the node.`,
    },
    {
      name: "features.nesting",
      label: t`Nesting`,
      type: "checkbox",
      default: 1,
      when: (values) => values.unprivileged,
      hint: t`Needed by current versions of systemd.`,
    },
  ]),
  ...step(t`Resources`, [
    shared.storageField("rootdir"),
    { ...shared.DISK_SIZE, default: 8, errorKey: "rootfs" },
    { ...shared.MEMORY, default: 512 },
    { ...shared.SWAP, default: 512 },
    { ...shared.CORES, default: 1 },
  ]),
  ...networkStep("lxc"),
];

function containerParams({ storage, size, repeat: _repeat, ...values }: Values): Params {
  return { ...collapse(values), rootfs: `${storage}:${size}` };
}

/** Return the node being viewed, or else the one with the most free memory. Nodes in maintenance come last. */
async function suggestedNode(): Promise<string | undefined> {
  const choices = await placementOptions();
  const usable = nodes.value.filter(({ node }) =>
    choices.some((one) => one.value === node && one.detail !== IN_MAINTENANCE),
  );
  const free = ({ maxmem = 0, mem = 0 }) => maxmem - mem;
  const best = usable.find(({ node }) => node === route.value[1]) ?? usable.sort((a, b) => free(b) - free(a))[0];
  return best?.node ?? choices[0]?.value;
}

/** Hand a guest to HA once its creation has succeeded, also if the dialog is closed by then. */
async function addToHa(upid: string, sid: string, start: unknown) {
  if (!(await waitForTask(upid).catch(() => false))) return;
  await send(post("/cluster/ha/resources", { sid, state: start ? "started" : "stopped" })).catch((error) =>
    toast(t`${sid} was created, but not added to HA: ${errorText(error)}`, "error"),
  );
}

const diskBytes = (values: Values) =>
  Object.entries(values).reduce(
    (sum, [name, size]) => sum + ((/(^|\.)size$/.test(name) && Number(size)) || 0) * GIB,
    0,
  );

async function openWizard(
  type: string,
  title: string,
  fields: Field[],
  toParams: (values: Values) => Params,
  initial: Values,
) {
  const [vmid, node, checked] = await Promise.all([get("/cluster/nextid"), suggestedNode(), withRules(type, fields)]);
  const params = ({ node: _node, network: _network, ha: _ha, ...values }: Values) => toParams(values);
  const request = (values: Values) => post(url`/nodes/${values.node}/${type}`, params(values));
  return openForm({
    title,
    fields: checked,
    submitLabel: t`Create`,
    initial: { ...initial, vmid, node, pool: shared.defaultPool(), "net0.firewall": 1 },
    review: (values) => <Review type={type} values={values} params={params(values)} />,
    preview: (values) => (
      <QuotaLeft pool={values.pool} added={{ guests: 1, ...assigned(values), disk: diskBytes(values) }} />
    ),
    request,
    submit: async (values) => {
      const upid = await send<string>(request(values));
      if (values.ha) addToHa(upid, `${type === "qemu" ? "vm" : "ct"}:${values.vmid}`, values.start);
      return upid;
    },
    onDone: (_upid, values) => navigate(link("guest", values.vmid)),
  });
}

export const createVm = () =>
  openWizard("qemu", t`Create virtual machine`, VM_FIELDS, vmParams, {
    ostype: "l26",
    ...osDefaults({ ostype: "l26" }),
  });
export const createContainer = () =>
  openWizard("lxc", t`Create container`, CONTAINER_FIELDS, containerParams, { "net0.ip": "dhcp" });
