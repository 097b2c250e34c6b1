/** The SDN configuration as the rows of one tree: zones with their vnets and subnets, then fabrics with their nodes. */
import { get, url } from "@/api";
import type { Values } from "@/ui";

export const BASE = "/cluster/sdn";
export const DEPTHS = { zone: 0, vnet: 1, subnet: 2, fabric: 0, member: 1 };

/** An object as the API lists it. `state` and `pending` describe a change that is not applied. */
export type Item = Values & { state?: "new" | "changed" | "deleted"; pending?: Values };

export interface Branch {
  kind: keyof typeof DEPTHS;
  name: string;
  /** The name of the zone, vnet or fabric above it. */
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
  const paths = ["zones", "vnets", "fabrics/fabric", "fabrics/node"];
  const [zones, vnets, fabrics, members] = await Promise.all(paths.map((path) => list(`${BASE}/${path}`)));
  const families = await Promise.all(vnets.map(withSubnets));
  const below = (zone: unknown) => families.filter(([vnet]) => vnet.parent === zone).flat();
  return [
    ...zones.flatMap((item): Branch[] => [
      { kind: "zone", name: String(item.zone), parent: "", item },
      ...below(item.zone),
    ]),
    // An edited file can name a zone that does not exist.
    ...families.filter(([vnet]) => !zones.some(({ zone }) => zone === vnet.parent)).flat(),
    ...fabrics.flatMap((item): Branch[] => [
      { kind: "fabric", name: String(item.id), parent: "", item },
      ...members
        .filter(({ fabric_id }) => fabric_id === item.id)
        .map((one): Branch => ({ kind: "member", name: String(one.node_id), parent: String(item.id), item: one })),
    ]),
  ];
}
