import { type Guest, put, useApi } from "@/api";
import { compareText, sequence } from "@/lib/format";
import { t } from "@/lib/i18n";
import { guestLabel, needs } from "@/state";
import { Button, type Field, Notice, openForm, optionField } from "@/ui";
import { blocked, bootOrder, type Config, configPath, DRIVE_KEY, loadConfig } from "./config";
import { describeOption, optionLabel } from "./describe";
import { AGENT, DNS, ON_BOOT, OS_TYPE, propertiesOf, TAGS } from "./fields";
import { hardwareSettings } from "./Hardware";
import { type Definition, definitionsPath, findDefinition } from "./rules";
import { keysOf, type Setting, SettingsTable, single } from "./SettingsTable";

const OPTIONS = "VM.Config.Options";
/** Options that other pages show, or that Kvorum maintains. */
const NOT_LISTED =
  /^(digest|description|lock|parent|previous-image|meta|template|ci(user|password|upgrade|custom)|sshkeys|ipconfig\d+|nameserver|searchdomain|lxc.*)$/;

const toggle = (name: string, label: string, byDefault = 0): Field => ({
  name,
  label,
  type: "checkbox",
  default: byDefault,
});

const COMMON: Setting[] = [
  single(TAGS, OPTIONS),
  single(ON_BOOT, OPTIONS),
  {
    label: t`Start order`,
    privilege: OPTIONS,
    fields: propertiesOf("startup", [
      { name: "order", label: t`Order`, type: "number", min: 0 },
      { name: "up", label: t`Delay after start (s)`, type: "number", min: 0 },
      { name: "down", label: t`Shutdown timeout (s)`, type: "number", min: 0 },
    ]),
  },
  single({ ...toggle("protection", t`Protection`), hint: t`Prevents deleting the guest and its disks.` }, OPTIONS),
];

/** "0" disables hotplug and excludes the device classes. The choice that was ticked last wins. */
const exclusiveHotplug = (list: string) => (/(^|,)0$|^$/.test(list) ? "0" : list.replace(/^0,/, ""));

function vmSettings(config: Config): Setting[] {
  const bootable = Object.keys(config).filter((key) => DRIVE_KEY.test(key) || /^(net|hostpci|usb)\d/.test(key));
  const boot: Field = {
    name: "boot.order",
    label: t`Boot order`,
    type: "order",
    separator: ";",
    hint: t`The VM tries the ticked devices from the top. With none ticked, it tries the first disk and then the CD drives.`,
    options: bootable
      .sort(compareText)
      .map((key) => ({ value: key, label: key, detail: describeOption(key, config[key]).text })),
  };
  return [
    single({ name: "name", label: t`Name` }, OPTIONS),
    ...COMMON,
    single(OS_TYPE, OPTIONS),
    { ...single(boot, "VM.Config.Disk"), describe: (values) => ({ text: sequence(bootOrder(values)) }) },
    single(AGENT, OPTIONS),
    single(
      {
        name: "hotplug",
        label: t`Hotplug`,
        placeholder: t`Default (network, disk, usb)`,
        type: "multiselect",
        default: "network,disk,usb",
        options: ["network", "disk", "usb", "cpu", "memory", "cloudinit", { value: "0", label: t`Disabled` }],
        onChange: ({ hotplug }) => ({ hotplug: exclusiveHotplug(String(hotplug)) }),
      },
      "VM.Config.HWType",
    ),
    single(toggle("tablet", t`Tablet pointer`, 1), "VM.Config.HWType"),
    single(toggle("kvm", t`Hardware virtualization`, 1), "VM.Config.HWType"),
    single(toggle("acpi", "ACPI", 1), "VM.Config.HWType"),
  ];
}

const CONTAINER: Setting[] = [
  single({ name: "hostname", label: t`Hostname` }, "VM.Config.Network"),
  ...COMMON,
  { label: "DNS", privilege: "VM.Config.Network", fields: DNS },
  single({ name: "cmode", label: t`Console mode`, options: ["tty", "console", "shell"] }, OPTIONS),
  single({ name: "entrypoint", label: t`Entrypoint`, placeholder: "/sbin/init", wide: true }, OPTIONS),
  single({ name: "env", label: t`Environment`, hint: t`Such as TZ=UTC NAME='my app'`, wide: true }, OPTIONS),
  {
    label: t`Features`,
    privilege: "VM.Allocate",
    fields: propertiesOf("features", [toggle("nesting", t`Nesting`), toggle("fuse", "FUSE")]),
  },
];

export default function Options({ guest }: { guest: Guest }) {
  const definitions = useApi<Definition[]>(definitionsPath(guest.type), {}, { live: false }).data ?? [];
  const definitionOf = (key: string) => findDefinition(definitions, key);

  /** Derive the control of an option that has no setting of its own from its declaration. */
  function otherSetting(key: string): Setting {
    const definition = definitionOf(key);
    const field = { ...(definition && optionField(definition)), name: key, label: optionLabel(key), advanced: false };
    return single(field, definition?.privilege ?? "");
  }

  function restriction(key: string): string | undefined {
    if (key === "unprivileged") return t`To change this, back the container up and restore it`;
    return definitionOf(key)?.restricted ? needs("/", "Sys.Modify") : undefined;
  }

  function settings(config: Config): Setting[] {
    const listed = guest.type === "qemu" ? vmSettings(config) : CONTAINER;
    const covered = [...listed, ...hardwareSettings(guest, config)].flatMap(keysOf);
    const others = Object.keys(config).filter((key) => !covered.includes(key) && !NOT_LISTED.test(key));
    return [...listed, ...others.map(otherSetting)].map((setting) => ({
      ...setting,
      disabled: restriction(keysOf(setting)[0]),
    }));
  }

  const setOther = () =>
    openForm({
      title: t`Set an option: ${guestLabel(guest)}`,
      load: () => loadConfig(guest),
      fields: [
        {
          name: "key",
          label: t`Option`,
          type: "text",
          required: true,
          options: definitions.map(({ name, count }) => (count ? `${name}0` : name)),
          // The form's values include the loaded configuration.
          validate: (key, config) =>
            definitionOf(String(key)) &&
            config[String(key)] !== undefined &&
            t`This option is already set. Edit it in its row on the Options, Hardware or Cloud-init page.`,
        },
        { name: "value", label: t`Value`, required: true },
      ],
      preview: ({ key }) => definitionOf(String(key)) && <Notice>{definitionOf(String(key))?.description}</Notice>,
      request: ({ key, value }, { digest }) => put(configPath(guest), { [String(key)]: value, digest }),
    });

  return (
    <SettingsTable
      guest={guest}
      title={t`Options`}
      settings={settings}
      toolbar={() => <Button label={t`Set another option`} disabled={blocked(guest, OPTIONS)} run={setOther} />}
    />
  );
}
