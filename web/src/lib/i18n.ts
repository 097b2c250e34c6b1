/** Translation. The catalogue loads before the rest of the application, so constants can be translated too. */
import type { ComponentChildren } from "preact";
import * as ttag from "ttag";

export const LANGUAGES: Record<string, string> = { en: "English", de: "Deutsch", el: "Ελληνικά" };
const KEY = "kvorum.language";
const CATALOGUES = import.meta.glob<ttag.LocaleData>("../../locales/*.po", { import: "default" });

export let language = "en";

export async function loadLanguage() {
  const wanted = [localStorage.getItem(KEY) ?? "", ...navigator.languages].map((tag) => tag.split("-")[0]);
  const code = wanted.find((code) => code in LANGUAGES) ?? "en";
  // English is better than an empty page if the catalogue does not load.
  const catalogue = await CATALOGUES[`../../locales/${code}.po`]?.().catch(console.error);
  if (!catalogue) return;
  ttag.addLocale(code, catalogue);
  ttag.useLocale(code);
  language = code;
  document.documentElement.lang = code;
}

export function setLanguage(code: string) {
  localStorage.setItem(KEY, code);
  location.reload();
}

/** Translate a message. ttag's own `t` would expand `$&` and the like in the values. */
export const t = (text: TemplateStringsArray, ...values: unknown[]): string => ttag.jt(text, ...values).join("");

/** Translate a message whose placeholders include elements. */
export const jt = ttag.jt as (text: TemplateStringsArray, ...values: ComponentChildren[]) => ComponentChildren;

export { c, msgid } from "ttag";

/** Translate the form of a message that fits `count`, and put the count in place of its `#`. */
export function plural(count: number, one: ReturnType<typeof ttag.msgid>, other: string): string {
  return ttag.ngettext(one, other, count).replace("#", count.toLocaleString(language));
}

/** Mark text that looks like prose but must not be translated, such as a command. */
export const verbatim = <T>(text: T) => text;
