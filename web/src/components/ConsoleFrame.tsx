import { encode, type Params } from "@/api";
import { t } from "@/lib/i18n";

export function ConsoleFrame({ params }: { params: Params }) {
  const address = `/?${encode(params)}`;
  return <iframe key={address} class="console-frame" title={t`Console`} src={address} allow="fullscreen" />;
}
