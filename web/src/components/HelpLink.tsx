import { CircleHelp } from "lucide-preact";
import { t } from "@/lib/i18n";
import topics from "./help.json";

const TOPICS: Record<string, string> = topics;

/** A link into the manual that the node serves. `topic` is `SCOPE/PAGE`; help.json lists it whole, or just `PAGE`. */
export function HelpLink({ topic }: { topic: string }) {
  const [page, heading] = (TOPICS[topic] ?? TOPICS[topic.split("/")[1]] ?? "web-ui").split("#");
  const href = `/manual/operating/${page}.html${heading ? `#${heading}` : ""}`;
  return (
    <a class="button icon-only" href={href} target="kvorum-manual" aria-label={t`Help`} title={t`Help for this page`}>
      <CircleHelp />
    </a>
  );
}
