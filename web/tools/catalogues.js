/** `update` brings locales/*.po in line with the source. `check` reports unmarked text and faulty translations. */
import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import { po } from "gettext-parser";
import { isUnmarked, messageOf, place, sourceFiles, textOf, walk } from "./messages.js";

const nodes = sourceFiles().flatMap((file) => [...walk(file)]);
const messages = new Map();
for (const node of nodes) {
  const message = messageOf(node);
  const key = JSON.stringify([message?.msgctxt, message?.msgid]);
  if (message && !messages.has(key)) messages.set(key, message);
}

const entryOf = (catalogue, { msgctxt, msgid }) => catalogue.translations[msgctxt ?? ""]?.[msgid];
const placeholders = (text) => String(text.match(/\$\{\w*\}|\$\d|#(?= )|(?<=^| )%(?= |$)/g)?.sort() ?? "");

function updated(catalogue) {
  const translations = { "": { "": catalogue.translations[""][""] } };
  for (const { values, ...message } of messages.values()) {
    const { msgstr = message.msgid_plural ? ["", ""] : [""], comments } = entryOf(catalogue, message) ?? {};
    const extracted = values.map((value, index) => `${index}: ${value.slice(0, 60).trim()}`).join("; ");
    translations[message.msgctxt ?? ""] ??= {};
    translations[message.msgctxt ?? ""][message.msgid] = { ...message, msgstr, comments: { ...comments, extracted } };
  }
  return `${po.compile({ ...catalogue, translations }, { foldLength: 0, sort: true })}`;
}

function* faults(catalogue) {
  for (const message of messages.values()) {
    const msgstr = entryOf(catalogue, message)?.msgstr ?? [];
    const forms = [message.msgid, message.msgid_plural].filter(Boolean);
    if (forms.some((_, index) => !msgstr[index])) yield `no translation of "${message.msgid}"`;
    else if (msgstr.some((text, index) => placeholders(text) !== placeholders(forms[index] ?? forms.at(-1)))) {
      yield `the translation of "${message.msgid}" has other placeholders`;
    }
  }
}

const paths = readdirSync("locales").flatMap((name) => (name.endsWith(".po") ? `locales/${name}` : []));
const read = (path) => po.parse(readFileSync(path));
const CHECKS = {
  unmarked: () =>
    nodes
      .filter(isUnmarked)
      .map((node) => `${place(node)}: mark "${textOf(node).trim()}" with t\`…\`, or with verbatim() if it is code`),
  translations: () => paths.flatMap((path) => [...faults(read(path))].map((fault) => `${path}: ${fault}`)),
};

const [command, only] = process.argv.slice(2);
if (command === "update") {
  for (const path of paths) writeFileSync(path, updated(read(path)));
} else {
  const found = (only ? [CHECKS[only]] : Object.values(CHECKS)).flatMap((check) => check());
  for (const line of found) console.log(line);
  process.exitCode = found.length ? 1 : 0;
}
