import { useEffect, useRef } from "preact/hooks";
import { type Guest, get, type Result, useQuery } from "@/api";
import { t } from "@/lib/i18n";
import { plainText } from "@/lib/problems";
import { guestPath, link } from "@/state";
import { Card, Empty, Loading } from "@/ui";

const POLL_MS = 10_000;

async function loadScreenshot(guest: Guest): Promise<ImageBitmap> {
  const { png } = await get<Result<"/nodes/{node}/qemu/{vmid}/screenshot">>(`${guestPath(guest)}/screenshot`);
  return createImageBitmap(new Blob([Uint8Array.from(atob(png), (character) => character.charCodeAt(0))]));
}

/** A running VM's display, as a link to its console. The page's security policy allows no data URLs, hence the canvas. */
export function Screen({ guest }: { guest: Guest }) {
  const canvas = useRef<HTMLCanvasElement>(null);
  const { data, error } = useQuery(guestPath(guest), () => loadScreenshot(guest), { live: false, pollMs: POLL_MS });
  useEffect(() => {
    if (data && !error) canvas.current?.getContext("2d")?.drawImage(data, 0, 0);
  }, [data, error]);
  return (
    <Card title={t`Screen`} flush>
      {error && <Empty>{t`No preview. ${plainText(error)}`}</Empty>}
      {!error && !data && <Loading />}
      {!error && data && (
        <a class="screen-preview" href={link("guest", guest.vmid, "console")} aria-label={t`Open the console`}>
          <canvas ref={canvas} width={data.width} height={data.height} />
        </a>
      )}
    </Card>
  );
}
