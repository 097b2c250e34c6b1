/** The top of the overview: what needs attention, and the first steps in an empty cluster. */

import { useState } from "preact/hooks";
import { ProblemList } from "@/components/Problems";
import { jt, msgid, plural, t } from "@/lib/i18n";
import { can, guests, link, nodes, onlineNodes, storages } from "@/state";
import { health, healthError } from "@/state/health";
import { Button, Card, Loading, Notice } from "@/ui";

export function Attention() {
  const [showsAll, setShowsAll] = useState(false);
  const { problems, omitted = 0, unchecked_nodes = [] } = health.value ?? {};
  const open = problems?.filter((problem) => !problem.acknowledgement) ?? [];
  const known = problems?.filter((problem) => problem.acknowledgement) ?? [];
  const unchecked = unchecked_nodes.filter((node) => onlineNodes.value.includes(node));
  const toggle = known.length > 0 && (
    <Button
      label={showsAll ? t`Hide ${known.length} acknowledged` : t`Show ${known.length} acknowledged`}
      run={() => setShowsAll(!showsAll)}
    />
  );
  return (
    <Card title={t`Needs attention`} toolbar={toggle} flush>
      {healthError.value && <Notice tone="error">{t`Cannot load the problems. ${healthError.value}`}</Notice>}
      {!problems && !healthError.value && <Loading />}
      {problems && !open.length && !healthError.value && <Notice tone="ok">{t`Nothing needs attention.`}</Notice>}
      <ProblemList problems={showsAll ? [...open, ...known] : open} />
      {omitted > 0 && (
        <Notice>
          {plural(
            omitted,
            msgid`# more problem cannot be listed until some of these are fixed.`,
            `# more problems cannot be listed until some of these are fixed.`,
          )}
        </Notice>
      )}
      {unchecked.length > 0 && (
        <Notice>{t`No report from ${unchecked.join(", ")}: the agent is starting, stopped or of an older release.`}</Notice>
      )}
    </Card>
  );
}

export function FirstSteps() {
  // Others may see no guest in a cluster that has some.
  if (guests.value.length || !can("/vms", "VM.Allocate")) return null;
  const usable = storages.value
    .filter(({ status }) => status === "available")
    .sort((a, b) => (b.shared ?? 0) - (a.shared ?? 0));
  const page = (content: string) => {
    const found = usable.find((storage) => storage.content.includes(content));
    return found ? link("storage", found.node, found.storage, content) : link("datacenter", "storage");
  };
  return (
    <Card title={t`First steps`}>
      <ol class="first-steps">
        <li>{jt`Check that each node has a ${<a href={link("node", onlineNodes.value[0], "network")}>{t`bridge`}</a>} for its guests, and add ${<a href={link("datacenter", "storage")}>{t`storage`}</a>} for their disks.`}</li>
        <li>{jt`Get an ${<a href={page("iso")}>{t`ISO image`}</a>} for a virtual machine, or a ${<a href={page("vztmpl")}>{t`template`}</a>} for a container.`}</li>
        <li>{jt`Choose ${<strong>{t`Create`}</strong>} at the top of the page to set up your first guest.`}</li>
        <li>{jt`Schedule ${<a href={link("datacenter", "backups")}>{t`backups`}</a>}, and set up ${<a href={link("datacenter", "notifications")}>{t`notifications`}</a>} to hear about problems.`}</li>
        {nodes.value.length < 3 && (
          <li>{jt`${<a href={link("datacenter", "cluster")}>{t`Add nodes`}</a>}. With three, guests can fail over.`}</li>
        )}
      </ol>
    </Card>
  );
}
