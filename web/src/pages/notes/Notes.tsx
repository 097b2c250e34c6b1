import { Pencil } from "lucide-preact";
import { get, put, url, useApi } from "@/api";
import { Markdown } from "@/components/Markdown";
import { t } from "@/lib/i18n";
import { needs } from "@/state";
import { Button, Card, Loaded, openForm, updateParams, type Values } from "@/ui";

/** The notes of a node or, without one, of the datacenter. */
export default function Notes({ node }: { node?: string }) {
  const path = node ? url`/nodes/${node}/config` : "/cluster/options";
  const edit = () =>
    openForm({
      title: t`Notes: ${node ?? t`Datacenter`}`,
      fields: [{ name: "description", label: t`Notes`, type: "textarea", hint: t`Markdown and simple HTML.` }],
      load: () => get<Values>(path),
      request: (values, initial) => put(path, updateParams(values, initial)),
    });
  return (
    <Card
      title={t`Notes`}
      toolbar={<Button label={t`Edit notes`} icon={Pencil} disabled={needs("/", "Sys.Modify")} run={edit} />}
    >
      <Loaded query={useApi<Values>(path)}>
        {({ description }) =>
          description ? <Markdown text={String(description)} /> : <span class="muted">{t`No notes.`}</span>
        }
      </Loaded>
    </Card>
  );
}
