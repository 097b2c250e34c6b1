import { type Result, useApi } from "@/api";
import { someOf } from "@/lib/format";
import { t } from "@/lib/i18n";
import { needs } from "@/state";

const SHOWN = 10;

/** Names the entries that refer to an object, for the dialog that removes it. */
export function UsedBy({ kind, id }: { kind: string; id: string }) {
  const path = needs("/", "Sys.Modify") ? null : "/cluster/used-by";
  const { data } = useApi<Result<"/cluster/used-by">>(path, { kind, id });
  const holders = [...new Set(data?.references.map(({ holder }) => holder))];
  if (!holders.length) return null;

  return <p>{t`Used by ${someOf(holders, SHOWN)}.`}</p>;
}

/** Returns the text of a removal dialog, followed by the object's users. */
export function withUsers(consequence: string, kind: string, id: string) {
  return (
    <>
      {consequence}
      <UsedBy kind={kind} id={id} />
    </>
  );
}
