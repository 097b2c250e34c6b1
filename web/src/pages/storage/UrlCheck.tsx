import { useState } from "preact/hooks";
import { errorText, get, type Result, url } from "@/api";
import { bytes } from "@/lib/format";
import { t } from "@/lib/i18n";
import { Button, type Values } from "@/ui";

interface Props {
  node: string;
  values: Values;
  setName: (name: string) => void;
}

/** Asks the node for the name, size and type of the file at a URL, without downloading it. */
export function UrlCheck({ node, values, setName }: Props) {
  const [result, setResult] = useState("");
  async function run() {
    setResult(t`Checking…`);
    try {
      const { filename, size, mimetype } = await get<Result<"/nodes/{node}/query-url-metadata">>(
        url`/nodes/${node}/query-url-metadata`,
        { url: values.url, "verify-certificates": values["verify-certificates"] },
      );
      if (filename) setName(filename);
      setResult([size ? bytes(size) : t`Unknown size`, mimetype].filter(Boolean).join(", "));
    } catch (error) {
      setResult(errorText(error));
    }
  }
  return (
    <div class="toolbar">
      <Button label={t`Check URL`} disabled={!values.url && t`Enter a URL first`} run={run} />
      <small role="status">{result}</small>
    </div>
  );
}
