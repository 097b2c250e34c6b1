import { get, type Result, type Row, useApi } from "@/api";
import { splitList } from "@/lib/format";
import { guestLabel, guests, haId, needs } from "@/state";
import { CrudTable, type Field, labelled, Notice, nodeOptions, Status, updateParams, type Values } from "@/ui";

type Rule = Row<"/cluster/ha/rules"> & Values;

const AFFINITIES: Record<string, string> = { negative: "Keep apart", positive: "Keep together" };
const TYPES = {
  "node-affinity": "Node affinity",
  "resource-affinity": "Resource affinity",
  "start-order": "Start order",
};

const is = (type: keyof typeof TYPES) => (values: Values) => values.type === type;
const isStrict = (rule: Values) => (is("resource-affinity")(rule) ? !rule.soft : Boolean(rule.strict));

async function resourceOptions() {
  const labels = new Map(guests.value.map((guest) => [haId(guest), guestLabel(guest)]));
  const resources = await get<Result<"/cluster/ha/resources">>("/cluster/ha/resources");
  return resources.map(({ sid }) => ({ value: sid, label: labels.get(sid) ?? sid }));
}

const FIELDS: Field[] = [
  { name: "rule", label: "Name", required: true, hint: "2 to 64 letters, digits, - or _, starting with a letter." },
  { name: "type", label: "Type", required: true, createOnly: true, options: labelled(TYPES) },
  { name: "resources", label: "Resources", type: "multiselect", required: true, options: resourceOptions },
  {
    name: "nodes",
    label: "Nodes",
    type: "priorities",
    required: true,
    options: nodeOptions,
    hint: "Nodes with higher priorities are preferred.",
    when: is("node-affinity"),
  },
  {
    name: "affinity",
    label: "Placement",
    required: true,
    options: labelled(AFFINITIES),
    when: is("resource-affinity"),
  },
  {
    name: "after",
    label: "Start after",
    type: "multiselect",
    required: true,
    options: resourceOptions,
    when: is("start-order"),
  },
  { name: "delay", label: "Delay (s)", type: "number", min: 0, max: 3600, when: is("start-order") },
  { name: "deadline", label: "Longest wait (s)", type: "number", min: 1, max: 86400, when: is("start-order") },
  { name: "comment", label: "Comment", wide: true },
  { name: "strict", label: "Never run on other nodes", type: "checkbox", when: is("node-affinity") },
  { name: "strict", label: "Never start before them", type: "checkbox", when: is("start-order") },
  { name: "soft", label: "Only a preference", type: "checkbox", when: is("resource-affinity") },
  { name: "disable", label: "Disabled", type: "checkbox" },
  {
    name: "weight",
    label: "Weight",
    type: "number",
    min: 1,
    max: 1000,
    placeholder: "100",
    advanced: true,
    when: (values) => !isStrict(values) && !is("start-order")(values),
  },
];

function constraint({ nodes, affinity, after, delay }: Rule): string {
  if (after) return `Start ${delay ? `${delay} s ` : ""}after ${splitList(after).join(", ")}`;
  const ranked = splitList(nodes).map((entry) => entry.replace(/:(\d+)/, " (priority $1)"));
  return nodes ? `Run on ${ranked.join(", ")}` : AFFINITIES[String(affinity)];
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
        title="Rules"
        noun="rule"
        path="/cluster/ha/rules"
        idKey="rule"
        fields={FIELDS}
        disabled={needs("/", "Sys.Console")}
        toUpdate={(values, initial) => ({ type: initial.type, ...updateParams(values, initial) })}
        removal={({ resources }) => `The rule no longer restricts where or when ${resources} may run.`}
        columns={[
          { title: "Name", value: "rule" },
          { title: "Resources", value: ({ resources }) => splitList(resources).join(", "), wrap: true },
          { title: "Constraint", value: constraint, wrap: true },
          { title: "Strength", value: (rule) => (isStrict(rule) ? "Required" : "Preferred"), secondary: true },
          {
            title: "Status",
            render: ({ disable }) => <Status value={disable ? "disabled" : "enabled"} />,
            secondary: true,
          },
        ]}
      />
    </>
  );
}
