import { get, type Result, type Row, useApi } from "@/api";
import { splitList } from "@/lib/format";
import { c, t } from "@/lib/i18n";
import { guestLabel, guests, haId, needs } from "@/state";
import { CrudTable, type Field, labelled, Notice, nodeOptions, updateParams, type Values } from "@/ui";

type Rule = Row<"/cluster/ha/rules"> & Values;

const AFFINITIES: Record<string, string> = { negative: t`Keep apart`, positive: t`Keep together` };
const TYPES = {
  "node-affinity": t`Node affinity`,
  "resource-affinity": t`Resource affinity`,
  "start-order": t`Start order`,
};

const is = (type: keyof typeof TYPES) => (values: Values) => values.type === type;
const isStrict = (rule: Values) => (is("resource-affinity")(rule) ? !rule.soft : Boolean(rule.strict));

async function resourceOptions() {
  const labels = new Map(guests.value.map((guest) => [haId(guest), guestLabel(guest)]));
  const resources = await get<Result<"/cluster/ha/resources">>("/cluster/ha/resources");
  return resources.map(({ sid }) => ({ value: sid, label: labels.get(sid) ?? sid }));
}

const FIELDS: Field[] = [
  { name: "rule", label: t`Name`, required: true, hint: t`2 to 64 letters, digits, - or _, starting with a letter.` },
  { name: "type", label: t`Type`, required: true, createOnly: true, options: labelled(TYPES) },
  { name: "resources", label: t`Resources`, type: "multiselect", required: true, options: resourceOptions },
  {
    name: "nodes",
    label: t`Nodes`,
    type: "priorities",
    required: true,
    options: nodeOptions,
    hint: t`Nodes with higher priorities are preferred.`,
    when: is("node-affinity"),
  },
  {
    name: "affinity",
    label: t`Placement`,
    required: true,
    options: labelled(AFFINITIES),
    when: is("resource-affinity"),
  },
  {
    name: "after",
    label: t`Start after`,
    type: "multiselect",
    required: true,
    options: resourceOptions,
    when: is("start-order"),
  },
  { name: "delay", label: t`Delay (s)`, type: "number", min: 0, max: 3600, when: is("start-order") },
  { name: "deadline", label: t`Longest wait (s)`, type: "number", min: 1, max: 86400, when: is("start-order") },
  { name: "comment", label: t`Comment`, wide: true },
  { name: "strict", label: t`Never run on other nodes`, type: "checkbox", when: is("node-affinity") },
  { name: "strict", label: t`Never start before them`, type: "checkbox", when: is("start-order") },
  { name: "soft", label: t`Only a preference`, type: "checkbox", when: is("resource-affinity") },
  { name: "disable", label: t`Disabled`, type: "checkbox" },
  {
    name: "weight",
    label: t`Weight`,
    type: "number",
    min: 1,
    max: 1000,
    placeholder: "100",
    advanced: true,
    when: (values) => !isStrict(values) && !is("start-order")(values),
  },
];

function constraint({ nodes, affinity, after, delay }: Rule): string {
  const first = splitList(after).join(", ");
  if (after) return delay ? t`Start ${delay} s after ${first}` : t`Start after ${first}`;
  const ranked = splitList(nodes).map((entry) =>
    entry.replace(/(.*):(\d+)/, (_, node, priority) => t`${node} (priority ${priority})`),
  );
  return nodes ? t`Run on ${ranked.join(", ")}` : AFFINITIES[String(affinity)];
}

export function Rules() {
  const { conflicts = [], remarks = [] } =
    useApi<Result<"/cluster/ha/rule-check">>("/cluster/ha/rule-check").data ?? {};
  return (
    <>
      {[...conflicts.map(({ message }) => message), ...remarks].map((text) => (
        <Notice key={text} tone="warning">
          {text}
        </Notice>
      ))}
      <CrudTable<Rule>
        title={t`Rules`}
        noun={c("item").t`rule`}
        path="/cluster/ha/rules"
        idKey="rule"
        switchKey="disable"
        switchParams={({ type }) => ({ type })}
        fields={FIELDS}
        disabled={needs("/", "Sys.Console")}
        toUpdate={(values, initial) => ({ type: initial.type, ...updateParams(values, initial) })}
        removal={({ resources }) => t`The rule no longer restricts where or when ${resources} may run.`}
        columns={[
          { title: t`Name`, value: "rule" },
          { title: t`Resources`, value: ({ resources }) => splitList(resources).join(", "), wrap: true },
          { title: t`Constraint`, value: constraint, wrap: true },
          { title: t`Strength`, value: (rule) => (isStrict(rule) ? t`Required` : t`Preferred`), secondary: true },
        ]}
      />
    </>
  );
}
