import type { ComponentChildren } from "preact";
import { get, put, useApi } from "@/api";
import { t } from "@/lib/i18n";
import { formatProperties, parseProperties } from "@/lib/properties";
import { needs } from "@/state";
import {
  type Action,
  Badge,
  changedValues,
  confirmAction,
  type Field,
  Notice,
  type OptionDefinition,
  openForm,
  optionFields,
  Table,
  updateParams,
  type Values,
} from "@/ui";

interface Props {
  file: "datacenter" | "node";
  path: string;
  /** What the option table cannot declare, by the name of an option or sub-option. */
  fields?: Record<string, Partial<Field>>;
  /** Replacements for the stored text of options, by name. */
  renderers?: Record<string, (text: string) => ComponentChildren>;
}

const isObject = (value: unknown): value is Values => typeof value === "object" && !Array.isArray(value);

/** Return a value from the API as it is written in the file. */
function storedText(value: unknown = ""): string {
  if (!isObject(value)) return [value].flat().join(";");
  const quote = (text: string) => (/[,"]/.test(text) ? JSON.stringify(text) : text);
  return formatProperties(Object.fromEntries(Object.entries(value).map(([key, one]) => [key, quote(storedText(one))])));
}

function edit(path: string, option: OptionDefinition, overrides: Props["fields"]) {
  const { name, label, description, properties, default_key } = option;
  if (!properties.length) {
    return openForm({
      title: label,
      fields: optionFields([option], overrides),
      load: () => get<Values>(path).then((all) => ({ [name]: storedText(all[name]), digest: all.digest })),
      request: (values, initial) => put(path, updateParams(values, initial)),
    });
  }
  return openForm({
    title: label,
    intro: description,
    fields: optionFields(properties, overrides),
    load: async () => {
      const { [name]: value, digest } = await get<Values>(path);
      const parts = isObject(value) ? value : parseProperties(value, default_key);
      // Unknown sub-options are dropped, because they would be refused and have no field.
      const known = properties.filter((one) => one.name in parts);
      return { ...Object.fromEntries(known.map((one) => [one.name, storedText(parts[one.name])])), digest };
    },
    request: (values, { digest, ...initial }) => {
      const text = storedText({ ...initial, ...changedValues(values, initial) });
      return put(path, text ? { [name]: text, digest } : { delete: name, digest });
    },
  });
}

/** The settings at `path`, with forms that derive from the option table of `file`. */
export function OptionsTable({ file, path, fields, renderers }: Props) {
  const definitions = useApi<OptionDefinition[]>(`/cluster/option-definitions/${file}`, {}, { live: false });
  const { data: values, error } = useApi<Values & { warnings?: string[] }>(path);
  const isSet = ({ name }: OptionDefinition) => values?.[name] !== undefined;
  const rows = definitions.data?.flatMap((option) => {
    if (!option.count) return option.support === "applied" || isSet(option) ? [option] : [];
    const numbered = Array.from({ length: option.count }, (_, index) => ({
      ...option,
      name: `${option.name}${index}`,
      label: `${option.label} ${index}`,
    }));
    return numbered.filter(isSet);
  });

  function actions(option: OptionDefinition): Action[] {
    const disabled = needs("/", "Sys.Modify");
    const reset = () =>
      confirmAction(
        t`Reset ${option.label}`,
        t`The default applies again.`,
        put(path, { delete: option.name }),
        t`Reset`,
      );
    return [
      ...(option.support === "applied" ? [{ label: t`Edit`, disabled, run: () => edit(path, option, fields) }] : []),
      ...(isSet(option) ? [{ label: t`Reset`, disabled, run: reset }] : []),
    ];
  }

  function renderValue(option: OptionDefinition) {
    if (!isSet(option))
      return <span class="muted">{option.default ? t`Default (${option.default})` : t`Default`}</span>;
    const text = storedText(values?.[option.name]);
    return (
      <>
        {option.secret ? t`Hidden` : (renderers?.[option.name]?.(text) ?? text)}{" "}
        {option.support !== "applied" && <Badge tone="warning">{t`No effect`}</Badge>}
      </>
    );
  }

  return (
    <>
      {values?.warnings && (
        <Notice tone="warning">
          {values.warnings.map((warning) => (
            <div key={warning}>{warning}</div>
          ))}
        </Notice>
      )}
      <Table
        title={t`Options`}
        query={{ data: values && rows, error: error ?? definitions.error }}
        rowKey={({ name }) => name}
        actions={actions}
        columns={[
          { title: t`Setting`, value: "label" },
          { title: t`Value`, render: renderValue, wrap: true },
          { title: t`Description`, value: "description", wrap: true, secondary: true },
        ]}
      />
    </>
  );
}
