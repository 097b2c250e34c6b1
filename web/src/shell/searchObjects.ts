/** Finds users, jobs, rules and the other objects that are not in the inventory. */
import { useRef } from "preact/hooks";
import { get, useQuery } from "@/api";
import { fold } from "@/lib/format";
import type { Values } from "@/ui";
import { pagesOf } from "./resourceActions";
import { type Command, MAX_RESULTS } from "./search";
import { COLLECTIONS } from "./searchIndex";

const DETAILS = ["comment", "alias", "description", "firstname", "lastname", "email"];

/** Load the collections of the pages that the user can open. One that fails is left out; its page says why. */
async function loadObjects(): Promise<(Command & { text: string })[]> {
  const pages = pagesOf();
  const lists = COLLECTIONS.map(async ([id, path, key]) => {
    const page = pages.find((page) => page.id === id);
    if (!page) return [];
    return (await get<Values[]>(path).catch(() => [])).map((item) => ({
      label: String(item[key]),
      subject: page.title,
      icon: page.icon,
      href: `${page.href}?${new URLSearchParams({ row: String(item[key]) })}`,
      text: fold([key, ...DETAILS].map((name) => item[name]).join(" ")),
    }));
  });
  return (await Promise.all(lists)).flat();
}

/** Return the objects that contain every word. They load once, when the user has typed two characters. */
export function useObjects(words: string[]) {
  const isWanted = useRef(false);
  isWanted.current ||= words.join("").length > 1;
  const { data } = useQuery(isWanted.current ? "objects" : null, loadObjects, { live: false });
  const found = (data ?? []).filter(({ text }) => words.length && words.every((word) => text.includes(word)));
  return { found: found.slice(0, MAX_RESULTS), isBusy: isWanted.current && !data };
}
