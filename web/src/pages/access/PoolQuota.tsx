import { Pencil } from "lucide-preact";
import { put, type Row, useApi } from "@/api";
import { bytes } from "@/lib/format";
import { t } from "@/lib/i18n";
import { GIB, MIB, QUOTA_RESOURCES } from "@/pages/guest/QuotaLeft";
import { needs } from "@/state";
import { Button, Card, Loaded, Notice, openForm, Stat, updateParams } from "@/ui";

type Quota = Row<"/cluster/quotas">;

const sizeSetting = (size: number) => (size % GIB ? `${size / MIB}M` : `${size / GIB}G`);
const COUNT = { setting: String, hint: undefined };
const SIZE = { setting: sizeSetting, hint: t`A size with M, G or T, such as 64G.` };
const RESOURCES = QUOTA_RESOURCES.map((resource) => ({ ...resource, ...(resource.format === bytes ? SIZE : COUNT) }));

function editQuota({ poolid, limits }: Quota) {
  const initial = Object.fromEntries(
    RESOURCES.map(({ name, setting }) => [name, limits[name] === undefined ? undefined : setting(limits[name])]),
  );
  return openForm({
    title: t`Quota of ${poolid}`,
    intro: t`A limit below the current usage stops further growth. It does not stop any guest.`,
    initial,
    fields: RESOURCES.map(({ name, label, hint }) => ({ name, label, hint, placeholder: t`Unlimited` })),
    request: (values) => put("/cluster/quotas", { poolid, ...updateParams(values, initial) }),
  });
}

function Usage({ quota }: { quota: Quota }) {
  return (
    <div class="stats">
      {RESOURCES.map(({ name, label, format }) => {
        const [used, limit] = [quota.used[name], quota.limits[name]];
        if (limit === undefined) return <Stat key={name} label={label} value={format(used)} detail={t`Unlimited`} />;
        const rest = used > limit ? t`${format(used - limit)} over the quota` : t`${format(limit - used)} free`;
        const value = t`${format(used)} of ${format(limit)}`;
        return <Stat key={name} label={label} value={value} fraction={limit ? used / limit : 1} detail={rest} />;
      })}
    </div>
  );
}

export default function PoolQuota({ pool: poolid }: { pool: string }) {
  const query = useApi<Quota[]>("/cluster/quotas", { poolid });
  const disabled = needs(`/pool/${poolid}`.replace(/\/[^/]*$/, ""), "Pool.Allocate");
  return (
    <Loaded query={query}>
      {([quota]) =>
        quota ? (
          <>
            {quota.warnings.map((warning) => (
              <Notice key={warning} tone="warning">
                {warning}
              </Notice>
            ))}
            <Usage quota={quota} />
            <Card
              title={t`Quota`}
              toolbar={<Button label={t`Edit quota`} icon={Pencil} disabled={disabled} run={() => editQuota(quota)} />}
            >
              <span class="muted">{t`Usage is what the guests of this pool and its nested pools are assigned, whether or not they are running. It includes pending changes, unused disks and saved RAM.`}</span>
            </Card>
          </>
        ) : (
          <Notice tone="warning">{t`Viewing the usage requires Pool.Audit or VM.Allocate on this pool.`}</Notice>
        )
      }
    </Loaded>
  );
}
