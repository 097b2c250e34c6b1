/** Deep links, such as `#/guest/100/console`. Guest links omit the node, so they survive a migration. */
import { batch, signal } from "@preact/signals";
import type { Resource } from "@/api";

function parse(): string[] {
  try {
    return location.hash.split("?")[0].split("/").slice(1).filter(Boolean).map(decodeURIComponent);
  } catch {
    return [];
  }
}

const parseParams = () => new URLSearchParams(location.hash.split("?")[1]);

export const route = signal(parse());
/** What follows `?` in the link: the state of the page's tables. */
export const linkParams = signal(parseParams());
addEventListener("hashchange", () =>
  batch(() => {
    route.value = parse();
    linkParams.value = parseParams();
  }),
);

function replaceEntry(state: unknown, href: string) {
  try {
    history.replaceState(state, "", href);
  } catch {
    // Safari refuses frequent changes. The page still works, and the next change is saved.
  }
}

/** Set or remove a parameter of the link, without a new entry in the browser's history. */
export function setLinkParam(name: string, value: string) {
  const params = new URLSearchParams(linkParams.value);
  if (value) params.set(name, value);
  else params.delete(name);
  linkParams.value = params;
  replaceEntry(history.state, `${link(...route.value)}?${params}`.replace(/\?$/, ""));
}

/** Store a value in `history.state`, where Back and a reload find it. */
export const remember = (name: string, value: unknown) =>
  replaceEntry({ ...history.state, [name]: value }, location.href);

export function link(...segments: unknown[]): string {
  return `#/${segments.map((segment) => encodeURIComponent(String(segment))).join("/")}`;
}

export function resourceLink(resource: Resource): string {
  if (resource.vmid) return `#/guest/${resource.vmid}`;
  if (resource.type === "pool") return link("pool", resource.pool);
  return resource.storage ? link("storage", resource.node, resource.storage) : link("node", resource.node);
}

export function navigate(href: string) {
  location.hash = href;
}
