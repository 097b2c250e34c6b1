import { type Guest, put, send, useApi } from "@/api";
import { t } from "@/lib/i18n";
import { parseProperties } from "@/lib/properties";
import { can, guestPath, link, needs } from "@/state";
import { Badge, Card, isChecked, openForm, Switch, type Values } from "@/ui";
import { ROLLBACK_SECONDS, type Target } from "./fields";

const CLUSTER_OPTIONS = "/cluster/firewall/options";

export const nicsOf = (config: Values = {}) =>
  Object.keys(config)
    .filter((key) => /^net\d+$/.test(key))
    .sort();

function setDatacenter(enable: boolean) {
  const label = enable ? t`Enable` : t`Disable`;
  return openForm({
    title: enable ? t`Enable the datacenter firewall` : t`Disable the datacenter firewall`,
    submitLabel: label,
    danger: true,
    intro: enable
      ? t`The firewalls of all nodes and guests start to filter. The change is rolled back unless you keep it within ${ROLLBACK_SECONDS} seconds.`
      : t`The firewalls of all nodes and guests stop filtering.`,
    request: () => put(CLUSTER_OPTIONS, { enable, rollback: enable ? ROLLBACK_SECONDS : undefined }),
  });
}

/** The three switches that must all be on before a guest's rules apply. */
export function Checklist({ guest, target, status }: { guest: Guest; target: Target; status: Values }) {
  const configPath = `${guestPath(guest)}/config`;
  const config = useApi<Values>(configPath).data;
  const options = useApi<Values>(`${target.base}/options`).data;
  if (!config || !options) return null;

  const nics = nicsOf(config);
  const isFiltered = (key: string) => isChecked(parseProperties(config[key]).firewall);
  function setNic(key: string, on: boolean) {
    const others = String(config?.[key])
      .split(",")
      .filter((part) => !part.startsWith("firewall="));
    return send(put(configPath, { [key]: [...others, `firewall=${Number(on)}`].join(","), digest: config?.digest }));
  }
  const state = status.active ? (
    <Badge tone="ok">{t`Filtering`}</Badge>
  ) : (
    <Badge tone="warning">{t`Not filtering`}</Badge>
  );
  return (
    <Card title={t`Status`} toolbar={state}>
      <p class="muted">{t`The rules apply only when all three are on.`}</p>
      <ol class="switches">
        <li>
          <Switch
            label={t`Datacenter firewall`}
            on={Boolean(status.datacenter)}
            disabled={needs("/", "Sys.Modify")}
            set={setDatacenter}
          />
          <small>
            {t`For all nodes and guests.`}{" "}
            {can("/", "Sys.Audit") && <a class="fix" href={link("datacenter", "firewall")}>{t`Show its rules`}</a>}
          </small>
        </li>
        <li>
          <Switch
            label={t`Guest firewall`}
            on={Boolean(options.enable)}
            disabled={target.disabled}
            set={(enable) => send(put(`${target.base}/options`, { enable, digest: options.digest }))}
          />
          <small>{t`Incoming connections that match no rule: ${String(options.policy_in)}.`}</small>
        </li>
        <li>
          {nics.map((key) => (
            <Switch
              key={key}
              label={t`Filter ${key} (${parseProperties(config[key]).bridge ?? t`no bridge`})`}
              on={isFiltered(key)}
              disabled={needs(`/vms/${guest.vmid}`, "VM.Config.Network")}
              set={(on) => setNic(key, on)}
            />
          ))}
          <small>
            {nics.length ? t`Each network device has its own switch.` : t`The guest has no network device.`}
          </small>
        </li>
      </ol>
    </Card>
  );
}
