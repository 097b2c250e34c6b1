/** The SDN configuration as the rows of one tree: zones, their vnets, and the subnets of those. */
import { get, url } from "@/api";
import type { Values } from "@/ui";

export const BASE = "/cluster/sdn";
export const KINDS = ["zone", "vnet", "subnet"] as const;

/** An object as the API lists it. `state` and `pending` describe a change that is not applied. */
export type Item = Values & { state?: "new" | "changed" | "deleted"; pending?: Values };

export interface Branch {
  kind: (typeof KINDS)[number];
  name: string;
  /** The name of the zone or vnet above it. */
  parent: string;
  item: Item;
}

/** Return a setting as it will be after the next apply. */
export function planned(item: Item, key: string) {
  const value = item.pending?.[key] ?? item[key];
  return value === "deleted" ? undefined : value;
}

export const subnetsPath = (vnet: unknown) => BASE + url`/vnets/${vnet}/subnets`;
const list = (path: string) => get<Item[]>(path, { pending: 1 });

async function withSubnets(item: Item): Promise<Branch[]> {
  const name = String(item.vnet);
  // A vnet whose removal is pending has no route.
  const subnets = item.state === "deleted" ? [] : await list(subnetsPath(name));
  return [
    { kind: "vnet", name, parent: String(planned(item, "zone")), item },
    ...subnets.map((item): Branch => ({ kind: "subnet", name: String(planned(item, "cidr")), parent: name, item })),
  ];
}

export async function loadTree(): Promise<Branch[]> {
  const [zones, vnets] = await Promise.all([list(`${BASE}/zones`), list(`${BASE}/vnets`)]);
  const families = await Promise.all(vnets.map(withSubnets));
  const below = (zone: unknown) => families.filter(([vnet]) => vnet.parent === zone).flat();
  return [
    ...zones.flatMap((item): Branch[] => [
      { kind: "zone", name: String(item.zone), parent: "", item },
      ...below(item.zone),
    ]),
    // An edited file can name a zone that does not exist.
    ...families.filter(([vnet]) => !zones.some(({ zone }) => zone === vnet.parent)).flat(),
  ];
}
