import { del, type Guest, get, put, url } from "@/api";
import { t } from "@/lib/i18n";
import { guestLabel, haId, link } from "@/state";
import { FixLink, labelled, openForm, updateParams, type Values } from "@/ui";

const REMOVE = "remove";
const isKept = ({ state }: Values) => state !== REMOVE;

/** Edit or remove the HA resource of a guest. */
export function manageHa(guest: Guest) {
  const path = url`/cluster/ha/resources/${haId(guest)}`;
  return openForm({
    title: t`Manage HA for ${guestLabel(guest)}`,
    intro: <FixLink href={link("datacenter", "ha")} label={t`Show HA status and rules`} />,
    load: () => get(path),
    fields: [
      {
        name: "state",
        label: t`Requested state`,
        required: true,
        wide: true,
        options: labelled({
          started: t`Started: keep it running`,
          stopped: t`Stopped: keep it stopped, and move it if its node fails`,
          disabled: t`Disabled: keep it stopped on its node`,
          ignored: t`Ignored: leave it alone for now`,
          [REMOVE]: t`Remove from HA: no longer recover it`,
        }),
      },
      { name: "max_restart", label: t`Restart attempts`, type: "number", min: 0, when: isKept },
      { name: "max_relocate", label: t`Other nodes to try`, type: "number", min: 0, when: isKept },
    ],
    request: (values, initial) => (isKept(values) ? put(path, updateParams(values, initial)) : del(path)),
  });
}
