import { get, type Result } from "@/api";
import { OptionsTable } from "@/components/OptionsTable";
import { t } from "@/lib/i18n";
import { tagStyle } from "@/state/tagStyle";
import { type Field, labelled, TAG_LIST, Tags } from "@/ui";
import { colorsError, TagColors } from "./TagColors";

const SHAPES: Record<string, string> = { full: t`Full tags`, circle: t`Circles`, dense: t`Thin bars`, none: t`Hidden` };
const ORDERS = { alphabetical: t`Alphabetical`, config: t`As entered` };
const CASES = { 0: t`Save in lower case`, 1: t`Case-sensitive` };

const knownTags = async () => (await get<Result<"/cluster/options">>("/cluster/options"))["allowed-tags"];

const FIELDS: Record<string, Partial<Field>> = {
  "registered-tags": { ...TAG_LIST, options: knownTags },
  "user-allow-list": { ...TAG_LIST, options: knownTags, hint: undefined },
  shape: { options: labelled(SHAPES), placeholder: t`Default (circles)`, hint: undefined },
  ordering: {
    options: labelled(ORDERS),
    placeholder: t`Default (shown sorted)`,
    hint: t`Alphabetical also sorts tags when they are saved.`,
  },
  "case-sensitive": {
    type: undefined,
    implied: undefined,
    options: labelled(CASES),
    placeholder: t`Default (saved as entered)`,
    hint: t`Colours and permissions ignore case unless tags are case-sensitive.`,
    wide: true,
  },
  "color-map": {
    control: TagColors,
    options: knownTags,
    validate: colorsError,
    wide: true,
    hint: t`Other tags get a colour from their name.`,
  },
};

function TagStyle() {
  const { shape, isSorted, isCaseSensitive, colors } = tagStyle.value;
  const order = ORDERS[isSorted ? "alphabetical" : "config"].toLocaleLowerCase();
  return (
    <>
      {t`${SHAPES[shape]} in the tree, ${order}, ${isCaseSensitive ? t`case-sensitive` : t`not case-sensitive`}`}
      <Tags tags={[...colors.keys()].join(";")} />
    </>
  );
}

const VALUES = { "tag-style": () => <TagStyle />, "registered-tags": (text: string) => <Tags tags={text} /> };

export default function Options() {
  return <OptionsTable file="datacenter" path="/cluster/options" fields={FIELDS} renderers={VALUES} />;
}
