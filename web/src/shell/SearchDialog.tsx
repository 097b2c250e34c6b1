import Combobox from "@github/combobox-nav";
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { type Resource, type Row, useApi } from "@/api";
import { t } from "@/lib/i18n";
import { guests, onlineNodes, resourceLink, resourceName } from "@/state";
import { useAddresses } from "@/state/addresses";
import { Dialog, Empty, Loading, Name, Notice, perform, ResourceIcon, Tags } from "@/ui";
import { findCommands, findResources, MAX_RESULTS, wordsOf } from "./search";
import { useObjects } from "./searchObjects";

const TYPING_PAUSE_MS = 200;
const LOOKS_LIKE_ADDRESS = /^(\d+\.[\d.]*|[0-9a-f]*:[0-9a-f:]+)$/;
const FIELDS: Record<string, string> = { ip: "IP", mac: "MAC", notes: t`Notes`, name: t`Name` };

/** Ask the server for guests with these addresses or notes, once the user pauses. Maps each to what matched. */
function useServerMatches(text: string) {
  const [query, setQuery] = useState("");
  useEffect(() => {
    const timer = setTimeout(() => setQuery(text), TYPING_PAUSE_MS);
    return () => clearTimeout(timer);
  }, [text]);
  const [isWanted, isAddress] = [text.length > 1, LOOKS_LIKE_ADDRESS.test(text)];
  const { data, error } = useApi<Row<"/cluster/search">[]>(
    isWanted && query === text ? "/cluster/search" : null,
    { query, limit: MAX_RESULTS },
    { live: false },
  );
  // Addresses from DHCP are in no config.
  const addresses = useAddresses(onlineNodes.value, isAddress);
  const found = (data ?? []).map(({ vmid, field, text }) => ({
    vmid,
    value: text,
    reason: `${FIELDS[field]}: ${text}`,
  }));
  for (const [vmid, list] of (isAddress && addresses) || []) {
    const value = list.find((address) => address === text) ?? list.find((address) => address.includes(text));
    if (value) found.push({ vmid, value, reason: `IP: ${value}` });
  }
  const matches = found
    .sort((a, b) => Number(b.value === text) - Number(a.value === text))
    .slice(0, MAX_RESULTS)
    .flatMap(({ vmid, reason }) =>
      guests.value.filter((guest) => guest.vmid === vmid).map((guest): [Resource, string] => [guest, reason]),
    );
  return { matches, error, isBusy: isWanted && ((!data && !error) || (isAddress && !addresses)) };
}

export function SearchDialog({ close }: { close: () => void }) {
  const [query, setQuery] = useState("");
  const input = useRef<HTMLInputElement>(null);
  const list = useRef<HTMLDivElement>(null);
  const words = wordsOf(query);
  const resources = findResources(words);
  const commands = findCommands(words);
  const objects = useObjects(words);
  const server = useServerMatches(query.trim().toLowerCase());
  const more = [...new Map(server.matches)].filter(([guest]) => !resources.includes(guest));
  const isEmpty = resources.length + commands.length + objects.found.length + more.length === 0;

  // Late results go at the end, so they leave the selection alone unless they are the first.
  useLayoutEffect(() => {
    if (!input.current || !list.current) return;
    const combobox = new Combobox(input.current, list.current, {
      tabInsertsSuggestions: false,
      firstOptionSelectionMode: "active",
    });
    combobox.start();
    return () => combobox.destroy();
  }, [query, isEmpty]);

  const option = { role: "option", tabIndex: -1, onClick: close } as const;
  const renderResource = (resource: Resource, detail: string) => (
    <a {...option} key={query + resource.id} id={`result-${resource.id}`} href={resourceLink(resource)}>
      <ResourceIcon resource={resource} />
      <Name text={resourceName(resource)} />
      <Tags tags={resource.tags} />
      <small class="ellipsis">{detail}</small>
    </a>
  );
  return (
    <Dialog title={t`Search`} onClose={close}>
      <div class="dialog-body">
        <input
          ref={input}
          aria-label={t`Search`}
          placeholder={t`Name, ID, tag, IP, MAC, notes, setting or action`}
          maxLength={200}
          value={query}
          onInput={(event) => setQuery(event.currentTarget.value)}
        />
        <div ref={list} id="search-results" role="listbox" aria-label={t`Results`}>
          {resources.map((resource) => renderResource(resource, resource.node))}
          {[...commands, ...objects.found].map(({ label, subject, icon: Icon, href, action }, position) => (
            <a
              {...option}
              key={query + subject + label}
              id={`result-${position}`}
              href={href}
              onClick={() => {
                close();
                if (action) perform(action);
              }}
            >
              {Icon && <Icon />}
              {label}
              <small class="ellipsis">{subject}</small>
            </a>
          ))}
          {more.map(([guest, reason]) => renderResource(guest, reason))}
        </div>
        {server.error && <Notice tone="warning">{t`Addresses and notes were not searched: ${server.error}`}</Notice>}
        {isEmpty && (server.isBusy || objects.isBusy ? <Loading /> : <Empty>{t`Nothing matches.`}</Empty>)}
      </div>
    </Dialog>
  );
}
