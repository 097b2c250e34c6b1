/** Converts text to the key presses that type it. A display receives keys, and the guest's layout gives them meaning. */
import { verbatim } from "@/lib/i18n";
import { KEYS, type Layout } from "./layouts";

export type Key = [keysym: number, code: string];
/** Keys that are pressed in order and released in reverse. */
export type Chord = Key[];

export const KEY = {
  shift: [0xffe1, "ShiftLeft"],
  control: [0xffe3, "ControlLeft"],
  alt: [0xffe9, "AltLeft"],
  altGr: [0xffea, "AltRight"],
  windows: [0xffeb, "MetaLeft"],
  space: [0x20, verbatim("Space")],
  enter: [0xff0d, "Enter"],
  tab: [0xff09, "Tab"],
  escape: [0xff1b, "Escape"],
  backspace: [0xff08, "Backspace"],
  delete: [0xffff, verbatim("Delete")],
} satisfies Record<string, Key>;

/** The keysyms of the layouts' characters outside Latin-1. */
const KEYSYMS: Record<string, number> = {
  "\u0300": 0xfe50,
  "\u0301": 0xfe51,
  "\u0302": 0xfe52,
  "\u0303": 0xfe53,
  "\u0308": 0xfe57,
  "€": 0x20ac,
  ...Object.fromEntries(
    [
      0x1b1, 0x1e6, 0x1ea, 0x1b3, 0x1f1, 0x1b6, 0x1bc, 0x1bf, 0x1a1, 0x1c6, 0x1ca, 0x1a3, 0x1d1, 0x1a6, 0x1ac, 0x1af,
    ].map((keysym, index) => ["ąćęłńśźżĄĆĘŁŃŚŹŻ"[index], keysym]),
  ),
};
/** A dead key and a space type these. */
const ACCENTS: Record<string, string> = { "`": "\u0300", "^": "\u0302", "~": "\u0303" };
/** The letters that a dead key can produce in every operating system. */
const COMPOSABLE = /[À-ÿ]/;

function chordsOf({ plain, shift, altGr }: Layout): Map<string, Chord> {
  const chords = new Map<string, Chord>([
    [" ", [KEY.space]],
    ["\n", [KEY.enter]],
    ["\t", [KEY.tab]],
  ]);
  function add(character: string, index: number, ...modifiers: Key[]) {
    const keysym = KEYSYMS[character] ?? character.charCodeAt(0);
    if (!chords.has(character)) chords.set(character, [...modifiers, [keysym, KEYS[index]]]);
  }
  for (const [index, character] of [...plain].entries()) add(character, index);
  for (const [index, character] of [...shift].entries()) add(character, index, KEY.shift);
  for (const [character, key] of altGr ? altGr.split(" ") : []) {
    add(character, plain.indexOf(key), KEY.altGr);
    if (/[óą-ż]/.test(character)) add(character.toUpperCase(), plain.indexOf(key), KEY.altGr, KEY.shift);
  }
  return chords;
}

/** Return the chords that type a text, and the characters that the layout cannot type. */
export function keystrokes(text: string, layout: Layout): { chords: Chord[]; missing: string[] } {
  const known = chordsOf(layout);
  const [chords, missing]: [Chord[], Set<string>] = [[], new Set()];
  for (const character of text.normalize("NFC").replace(/\r\n?/g, "\n")) {
    const composed = COMPOSABLE.test(character) ? [...character.normalize("NFD")].reverse() : [character];
    const parts = known.has(character) ? [character] : ACCENTS[character] ? [ACCENTS[character], " "] : composed;
    if (/\p{M}/u.test(character) || !parts.every((part) => known.has(part))) missing.add(character);
    else chords.push(...parts.map((part) => known.get(part) ?? []));
  }
  return { chords, missing: [...missing] };
}
