/** The IP addresses of guests, which are loaded only while a page shows or searches them. */
import { get, type Result, url, useQuery } from "@/api";

const POLL_MS = 60_000;

/** Return the addresses of the guests on these nodes by guest ID. Nodes that do not answer are left out. */
export function useAddresses(nodes: string[], isWanted: boolean): Map<number, string[]> | undefined {
  async function load() {
    const lists = await Promise.all(
      nodes.map((node) =>
        get<Result<"/nodes/{node}/guest-addresses">>(url`/nodes/${node}/guest-addresses`).catch(() => []),
      ),
    );
    return new Map(lists.flat().map(({ vmid, addresses }) => [vmid, addresses]));
  }
  return useQuery(isWanted ? nodes.join() : null, load, { live: false, pollMs: POLL_MS }).data;
}
