/** What a pool's quota leaves after the change that a form describes. */
import { type Row, useApi } from "@/api";
import { bytes } from "@/lib/format";
import { t } from "@/lib/i18n";
import { Notice, type Values } from "@/ui";

export const MIB = 2 ** 20;
export const GIB = 2 ** 30;
export const QUOTA_RESOURCES = [
  { name: "guests", label: t`Guests`, format: String },
  { name: "vcpus", label: t`vCPUs`, format: String },
  { name: "memory", label: t`Memory`, format: bytes },
  { name: "disk", label: t`Disk space`, format: bytes },
] as const;

type Amounts = Partial<Record<(typeof QUOTA_RESOURCES)[number]["name"], number>>;

/** Return the vCPUs and memory that a quota counts for these settings. */
export function assigned({ cores = 1, sockets = 1, ...values }: Values) {
  const memory = values["memory.current"] ?? values.memory ?? 512;
  return { vcpus: Number(cores) * Number(sockets), memory: Number(String(memory).replace(/^current=/, "")) * MIB };
}

/** Return what an edit adds, for the resources that the form has fields for. */
export function addedBy(values: Values, initial: Values): Amounts {
  const before = assigned(initial);
  const after = assigned({ ...initial, ...values });
  return {
    ...("cores" in values && { vcpus: after.vcpus - before.vcpus }),
    ...(("memory" in values || "memory.current" in values) && { memory: after.memory - before.memory }),
  };
}

/** Shows each limit of the pool and its parents that `added` names. */
export function QuotaLeft({ pool, added }: { pool: unknown; added: Amounts }) {
  const { data = [] } = useApi<Row<"/cluster/quotas">[]>(pool ? "/cluster/quotas" : null);
  return data
    .filter(({ poolid }) => `${pool}/`.startsWith(`${poolid}/`))
    .map(({ poolid, limits, used }) => {
      const rows = QUOTA_RESOURCES.filter(({ name }) => name in added && name in limits).map(
        ({ name, label, format }) => {
          const more = added[name] || 0;
          const left = Number(limits[name]) - used[name] - more;
          const text = left < 0 ? t`${label}: ${format(-left)} over the quota` : t`${label}: ${format(left)} left`;
          return { text, isRefused: left < 0 && more > 0 };
        },
      );
      const summary = rows.map(({ text }) => text).join(" · ");
      return (
        rows.length > 0 && (
          <Notice key={poolid} tone={rows.some(({ isRefused }) => isRefused) ? "warning" : "info"}>
            {t`Quota of pool ${poolid} afterwards. ${summary}`}
          </Notice>
        )
      );
    });
}
