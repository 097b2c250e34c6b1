import { type Guest, get, put } from "@/api";
import { t } from "@/lib/i18n";
import { guestLabel, guestPath } from "@/state";
import {
  Button,
  type Field,
  openForm,
  Preformatted,
  runRequest,
  showDialog,
  toast,
  updateParams,
  volumeOptions,
} from "@/ui";
import { blocked, type Config, configPath, loadConfig } from "./config";
import { DEVICES, deviceOf } from "./devices";
import { addCloudInitDrive } from "./disks";
import { ADDRESSES, DNS, propertiesOf } from "./fields";
import { type Setting, SettingsTable, single } from "./SettingsTable";

const PRIVILEGE = "VM.Config.Cloudinit";
const SSH_KEYS: Field = {
  name: "keys",
  errorKey: "sshkeys",
  label: t`SSH public keys`,
  type: "textarea",
  hint: t`One key per line.`,
};

const hasDrive = (config: Config) =>
  Object.entries(config).some(([key, value]) => deviceOf(key, value) === DEVICES.cloudinit);

/** The config stores the keys percent-encoded. A hand-edited file may have a stray percent sign. */
function decodedKeys({ sshkeys = "" }: Config): string {
  try {
    return decodeURIComponent(String(sshkeys)).trim();
  } catch {
    return String(sshkeys);
  }
}

function editKeys(guest: Guest) {
  return openForm({
    title: t`SSH public keys: ${guestLabel(guest)}`,
    fields: [SSH_KEYS],
    load: () => loadConfig(guest).then((config) => ({ ...config, keys: decodedKeys(config) })),
    request: ({ keys = "" }, initial) =>
      put(configPath(guest), updateParams({ sshkeys: encodeURIComponent(String(keys)) }, initial)),
  });
}

function settings(guest: Guest, config: Config): Setting[] {
  const nics = Object.keys(config).filter((key) => /^net\d/.test(key));
  return [
    single({ name: "ciuser", label: t`User`, placeholder: t`The image's default user` }, PRIVILEGE),
    single({ name: "cipassword", label: t`Password`, type: "password" }, PRIVILEGE),
    {
      ...single({ ...SSH_KEYS, name: "sshkeys" }, PRIVILEGE),
      describe: (values) => ({ text: decodedKeys(values).replace(/AAAA\S+(\S{8})/g, "…$1") }),
      edit: { label: t`Edit`, run: () => editKeys(guest) },
    },
    { label: "DNS", privilege: PRIVILEGE, fields: DNS },
    ...nics.map((key) => ({
      label: t`IP configuration (${key})`,
      privilege: PRIVILEGE,
      fields: propertiesOf(key.replace("net", "ipconfig"), ADDRESSES),
    })),
    single({ name: "ciupgrade", label: t`Upgrade packages`, type: "checkbox", default: 1 }, PRIVILEGE),
    {
      label: t`Custom snippets`,
      privilege: PRIVILEGE,
      fields: Object.entries({
        user: t`User data`,
        network: t`Network data`,
        vendor: t`Vendor data`,
        meta: t`Meta data`,
      }).map(([part, label]) => ({
        name: `cicustom.${part}`,
        label,
        placeholder: t`Generated from the settings`,
        options: () => volumeOptions(guest.node, "snippets"),
      })),
    },
  ];
}

async function showDocuments(guest: Guest) {
  const read = async (type: string) =>
    `# ${type}\n${await get<string>(`${guestPath(guest)}/cloudinit/dump`, { type })}`;
  const documents = await Promise.all(["user", "network", "meta"].map(read));
  showDialog(t`Generated cloud-init documents`, <Preformatted>{documents.join("\n")}</Preformatted>, true);
}

export default function CloudInit({ guest }: { guest: Guest }) {
  const regenerate = () =>
    runRequest(put(`${guestPath(guest)}/cloudinit`)).then(() => toast(t`The cloud-init drive was regenerated.`));
  return (
    <SettingsTable
      guest={guest}
      title="Cloud-init"
      empty={t`Add a cloud-init drive to set the user, SSH keys and addresses of a cloud image.`}
      settings={(config) => (hasDrive(config) ? settings(guest, config) : [])}
      toolbar={(config) =>
        hasDrive(config) ? (
          <>
            <Button label={t`Show documents`} run={() => showDocuments(guest)} />
            <Button label={t`Regenerate drive`} disabled={blocked(guest, PRIVILEGE)} run={regenerate} />
          </>
        ) : (
          <Button
            label={t`Add cloud-init drive`}
            primary
            disabled={blocked(guest, PRIVILEGE) || blocked(guest, "VM.Config.CDROM")}
            run={() => addCloudInitDrive(guest)}
          />
        )
      }
    />
  );
}
