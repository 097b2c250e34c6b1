/** Guest tags in the colours and order of the datacenter's tag style. */

import { Fragment } from "preact";
import { splitList } from "@/lib/format";
import { t } from "@/lib/i18n";
import { type TagColors, tagStyle } from "@/state/tagStyle";
import type { Field } from "./fields";
import "@/styles/tags.css";

function hue(text: string): number {
  return [...text].reduce((hash, character) => (hash * 47 + character.charCodeAt(0)) % 360, 0);
}

/** Return black or white, whichever has the higher WCAG contrast with the background. */
export function readableOn(background: string): string {
  const luminance = [0.2126, 0.7152, 0.0722].reduce((sum, weight, at) => {
    const part = Number.parseInt(background.slice(2 * at, 2 * at + 2), 16) / 255;
    return sum + weight * (part <= 0.04045 ? part / 12.92 : ((part + 0.055) / 1.055) ** 2.4);
  }, 0);
  return luminance > 0.179 ? "000000" : "ffffff";
}

/** Return the inline style of a `.tag` element. `colors` replaces the configured ones. */
export function tagColors(tag: string, colors?: TagColors): Record<string, string | number> {
  const name = tagStyle.value.fold(tag);
  const [background, text] = colors ?? tagStyle.value.colors.get(name) ?? [];
  if (!background) return { "--hue": hue(name) };
  return { "--tag-background": `#${background}`, "--tag-text": `#${text ?? readableOn(background)}` };
}

/** Compare by code point and ignore case, as Proxmox VE does. */
function compareTags(a: string, b: string): number {
  const [first, second] = [a.toLowerCase(), b.toLowerCase()];
  return Number(first > second) - Number(first < second);
}

/** With `inTree`, tags have the configured shape. */
export function Tags({ tags, inTree }: { tags?: string; inTree?: boolean }) {
  const { shape, isSorted } = tagStyle.value;
  if (inTree && shape === "none") return null;
  const names = [...new Set(splitList(tags))];
  if (isSorted) names.sort(compareTags);
  const isFull = !inTree || shape === "full";
  return (
    <span class={isFull ? "tags" : `tags marks ${shape}`} title={names.join(", ")}>
      {names.map((tag) => (
        <Fragment key={tag}>
          {" "}
          <span class="tag" style={tagColors(tag)}>
            {isFull && tag}
          </span>
        </Fragment>
      ))}
    </span>
  );
}

export const tagError = (tag: unknown) =>
  !/^\w[\w+.-]*$/.test(String(tag)) && t`“${tag}” is not a valid tag. Use a-z, digits and _, then also + - and dots.`;

/** The properties of a field that edits a list of tags. */
export const TAG_LIST: Partial<Field> = {
  type: "chips",
  areTags: true,
  separator: ";",
  placeholder: t`Type a tag and press Enter`,
  validate: tagError,
};
