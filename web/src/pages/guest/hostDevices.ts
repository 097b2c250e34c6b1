/** The fields that choose a PCI or USB device of a node. */

import { get, type Row, url } from "@/api";
import { t } from "@/lib/i18n";
import { type Choice, type Field, listOptions } from "@/ui";

type PciDevice = Row<"/nodes/{node}/hardware/pci"> & { vendor_name?: string; device_name?: string };
type UsbDevice = Row<"/nodes/{node}/hardware/usb"> & { product?: string; usbpath?: string };

const PCI_CLASSES: Record<string, string> = {
  "01": t`Storage controller`,
  "02": t`Network controller`,
  "03": t`Display controller`,
  "04": t`Multimedia controller`,
  "0c": t`Serial bus controller`,
  "0d": t`Wireless controller`,
  "12": t`Accelerator`,
};
const USB_HUB = 9;

function pciChoices(devices: PciDevice[]): Choice[] {
  const slot = ({ id }: PciDevice) => id.replace(/\.\d$/, "");
  return devices.flatMap((device) => {
    const kind = PCI_CLASSES[device.class.slice(2, 4)] ?? t`Device`;
    const name = device.device_name || `${kind} ${device.vendor.slice(2)}:${device.device.slice(2)}`;
    const detail = device.iommugroup < 0 ? t`no IOMMU` : t`IOMMU group ${device.iommugroup}`;
    const functions = devices.filter((other) => slot(other) === slot(device));
    const whole = { value: slot(device), label: `${slot(device)} ${name}`, detail: t`all functions` };
    const one = { value: device.id, label: `${device.id} ${name}`, detail };
    return functions.length > 1 && functions[0] === device ? [whole, one] : [one];
  });
}

function usbChoices(devices: UsbDevice[]): Choice[] {
  const choices = devices
    .filter((device) => device.class !== USB_HUB && device.usbpath)
    .flatMap(({ vendid, prodid, product, busnum, usbpath }) => [
      { value: `${vendid}:${prodid}`, label: product || `${vendid}:${prodid}`, detail: t`in any port` },
      { value: `${busnum}-${usbpath}`, label: t`Port ${busnum}-${usbpath}`, detail: t`now ${product || t`in use`}` },
    ]);
  const distinct = new Map(choices.map((choice) => [choice.value, choice]));
  return [...distinct.values(), { value: "spice", label: t`A device of the SPICE viewer` }];
}

/** A device is either a cluster-wide mapping or a device of the node, so choosing one clears the other. */
export function hostDeviceFields(kind: "pci" | "usb", key: string, node: string): Field[] {
  const [mapping, host] = [`${key}.mapping`, `${key}.host`];
  const path = url`/nodes/${node}/hardware/${kind}`;
  return [
    {
      name: mapping,
      label: t`Mapped device`,
      placeholder: t`None`,
      wide: true,
      hint: t`With a mapping, the guest can start on every node that has such a device.`,
      options: listOptions(`/cluster/mapping/${kind}`, "id"),
      onChange: (values) => (values[mapping] ? { [host]: undefined } : undefined),
    },
    {
      name: host,
      label: t`Or a host device`,
      type: "text",
      wide: true,
      hint:
        kind === "pci"
          ? t`Choose a device of ${node}, or type an address such as 0000:01:00.0.`
          : t`Choose a device of ${node}, or type VENDOR:PRODUCT or BUS-PORT.`,
      options: async () => (kind === "pci" ? pciChoices(await get(path)) : usbChoices(await get(path))),
      override: (values) => ({ required: !values[mapping] }),
      onChange: (values) => (values[host] ? { [mapping]: undefined } : undefined),
    },
  ];
}
