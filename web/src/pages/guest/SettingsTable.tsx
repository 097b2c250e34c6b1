import type { LucideIcon } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { type Guest, put, useApi } from "@/api";
import { t } from "@/lib/i18n";
import { guestPath } from "@/state";
import { type Action, Badge, type Field, Notice, runRequest, Table } from "@/ui";
import { blocked, type Config, configPath, editConfig, optionOf } from "./config";
import { Described, RawToggle, showsRaw } from "./Described";
import { asSentence, type Description, describeFields } from "./describe";

/** A table row that shows and edits one or more config options. */
export interface Setting {
  label: string;
  icon?: LucideIcon;
  privilege: string;
  /** A further reason why the user cannot change the setting. */
  disabled?: string;
  fields: Field[];
  /** Put the value in words. The default describes each of its options. */
  describe?: (config: Config) => Description;
  /** Replace the default edit dialog. */
  edit?: Action;
  actions?: Action[];
}

interface PendingEntry {
  key: string;
  value?: string | number;
  pending?: string | number;
  delete?: number;
}

export const keysOf = (setting: Setting) => [...new Set(setting.fields.map(optionOf))];

/** Define a setting that has one field. */
export const single = (field: Field, privilege: string, icon?: LucideIcon): Setting => ({
  label: field.label,
  privilege,
  icon,
  fields: [field],
});

function describe(setting: Setting, config: Config): Description {
  if (showsRaw.value === "no") return setting.describe?.(config) ?? describeFields(setting.fields, config);
  const lines = keysOf(setting).flatMap((key) => (config[key] === undefined ? [] : `${key}: ${config[key]}`));
  return { text: lines.join("\n"), isRaw: true };
}

const emptyText = ({ fields: [field] }: Setting) => (field.name !== "tags" && field.placeholder) || t`Not set`;

interface Props {
  guest: Guest;
  title: string;
  settings: (config: Config) => Setting[];
  toolbar?: (config: Config) => ComponentChildren;
  empty?: string;
}

/** A guest's settings with their current and pending values. */
export function SettingsTable({ guest, title, settings, toolbar, empty }: Props) {
  const { data, error } = useApi<PendingEntry[]>(`${guestPath(guest)}/pending`);
  const configOf = (pick: (entry: PendingEntry) => Config[string]): Config =>
    Object.fromEntries((data ?? []).map((entry) => [entry.key, pick(entry)]));
  const current = configOf((entry) => entry.value);
  const next = configOf((entry) => (entry.delete ? undefined : (entry.pending ?? entry.value)));
  const merged = configOf((entry) => entry.pending ?? entry.value);
  const rows = data && settings(merged);
  const pendingKeys = (setting: Setting) => keysOf(setting).filter((key) => current[key] !== next[key]);

  function renderValue(setting: Setting) {
    return (
      <>
        <Described {...describe(setting, current)} empty={emptyText(setting)} />
        {pendingKeys(setting).length > 0 && (
          <div class="pending warning">
            <Badge tone="warning">{t`Pending`}</Badge> <Described {...describe(setting, next)} empty={t`Removed`} />
          </div>
        )}
      </>
    );
  }

  function actions(setting: Setting): Action[] {
    const revert = pendingKeys(setting).join(",");
    const all: Action[] = [
      setting.edit ?? {
        label: t`Edit`,
        disabled: setting.fields.every((field) => field.readOnly) && t`This device has no settings`,
        run: () => editConfig(guest, setting.label, setting.fields),
      },
      ...(revert
        ? [{ label: t`Revert pending change`, run: () => runRequest(put(configPath(guest), { revert })) }]
        : []),
      ...(setting.actions ?? []),
    ];
    const disabled = setting.disabled || blocked(guest, setting.privilege);
    return all.map((action) => ({ ...action, disabled: action.disabled || disabled }));
  }

  return (
    <>
      {rows?.some((setting) => pendingKeys(setting).length) && (
        <Notice tone="warning">{t`Pending changes take effect when the guest is next started, or rebooted from here.`}</Notice>
      )}
      <Table
        title={title}
        query={{ data: rows, error }}
        rowKey={(setting) => setting.label}
        actions={actions}
        toolbar={
          data && (
            <>
              <RawToggle />
              {toolbar?.(merged)}
            </>
          )
        }
        empty={empty}
        columns={[
          {
            title: t`Setting`,
            value: "label",
            wrap: true,
            render: ({ icon: Icon, label }) => (
              <span class="inline">
                {Icon && <Icon class="muted secondary" />}
                {label}
              </span>
            ),
          },
          {
            title: t`Value`,
            value: (setting) => asSentence(describe(setting, current)),
            wrap: true,
            render: renderValue,
          },
        ]}
      />
    </>
  );
}
