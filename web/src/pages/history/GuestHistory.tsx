import { type Guest, put, useApi } from "@/api";
import { Diff, type Version, Versions } from "@/components/Versions";
import { dateTime } from "@/lib/format";
import { t } from "@/lib/i18n";
import { blocked, type Config, configPath, isDisk, loadConfig } from "@/pages/guest/config";
import { Changes, RawToggle } from "@/pages/guest/Described";
import { guestPath } from "@/state";
import { Loaded, Notice, openForm, toast, updateParams } from "@/ui";

/** Options that Kvorum maintains, and the password, which the history masks. */
const NEVER_RESTORED = /^(digest|lock|parent|meta|template|vmgenid|vmstate|running\w+|unprivileged|cipassword|lxc.*)$/;

/** Restore with an ordinary config update, so that privileges, validation and pending changes apply. */
async function restore(guest: Guest, version: Version) {
  const current = await loadConfig(guest);
  const wanted = version.options as Config;
  const text = (config: Config, key: string) => String(config[key] ?? "").trim();
  const differing = Object.keys({ ...current, ...wanted }).filter(
    (key) => !NEVER_RESTORED.test(key) && text(current, key) !== text(wanted, key),
  );
  // The volumes of an old version may have been resized, moved or deleted.
  const disks = differing.filter((key) =>
    [current, wanted].some((config) => key in config && isDisk(key, config[key])),
  );
  const keys = differing.filter((key) => !disks.includes(key));
  if (!keys.length) return toast(t`The settings already match this version. Disks are not restored.`, "info");
  const listing = (config: Config) =>
    keys.map((key) => (key in config ? `${key}: ${text(config, key)}\n` : "")).join("");
  const changing = (config: Config) => Object.fromEntries(keys.map((key) => [key, config[key]]));
  return openForm({
    title: t`Restore the settings of ${dateTime(version.time)}`,
    submitLabel: t`Restore`,
    intro: t`These settings change:`,
    preview: () => (
      <>
        <Changes before={changing(current)} after={changing(wanted)}>
          <Diff before={listing(current)} after={listing(wanted)} />
        </Changes>
        {disks.length > 0 && <Notice>{t`Disks are not restored: ${disks.join(", ")}.`}</Notice>}
      </>
    ),
    request: () =>
      put(configPath(guest), updateParams(Object.fromEntries(keys.map((key) => [key, wanted[key]])), current)),
  });
}

export default function GuestHistory({ guest }: { guest: Guest }) {
  const query = useApi<Version[]>(`${guestPath(guest)}/history`);
  return (
    <Loaded query={query}>
      {(versions) => (
        <Versions
          versions={versions}
          toolbar={<RawToggle />}
          compare={(before, after) => (
            <Changes before={(before?.options ?? {}) as Config} after={after.options as Config}>
              <Diff before={before?.content ?? ""} after={after.content} />
            </Changes>
          )}
          restore={(version) => ({ disabled: blocked(guest, "VM.Config.Options"), run: () => restore(guest, version) })}
        />
      )}
    </Loaded>
  );
}
