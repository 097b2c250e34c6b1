import DOMPurify from "dompurify";
import { Marked } from "marked";
import { useLayoutEffect, useRef } from "preact/hooks";
import { verbatim } from "@/lib/i18n";
import "./markdown.css";

const TAGS =
  verbatim(`a abbr b blockquote br caption center code dd del details div dl dt em h1 h2 h3 h4 h5 h6 hr i img ins kbd li
  mark ol p pre s samp small span strong sub summary sup table tbody td tfoot th thead tr u ul`).split(/\s+/);
const ATTRIBUTES = ["href", "title", "alt", "align", "colspan", "rowspan", "start", "open"];
const LINK = /^(?:(?:https?|mailto|tel|ssh|sftp|ftp|smb|rdp|vnc|spice):|#\/)/i;

/** Prepare embedded HTML for the sanitiser. This improves the result; safety does not depend on it. */
function prepare(html: string): string {
  return (
    html
      // Unknown tags stay visible, because notes contain placeholders such as <hostname>.
      .replace(/<(\/?)([a-z][^\s/>]*)/gi, (tag, slash, name) =>
        TAGS.includes(name.toLowerCase()) ? tag : `&lt;${slash}${name}`,
      )
      // Even parsing a style or an event handler would be reported as a violation of the content security policy.
      .replace(/<[a-z][^<>]*>/gi, (tag) => tag.replace(/(?<=\s)(?:style|on[a-z]+)(?=\s*=)/gi, "data-$&"))
  );
}

const marked = new Marked({
  breaks: true,
  renderer: { html: ({ text }) => prepare(text), checkbox: ({ checked }) => (checked ? "☑ " : "☐ ") },
  // After an inline <code>, marked passes text on as HTML, where a "<" would hide what follows it.
  walkTokens(token) {
    if (token.type === "text") token.escaped = false;
  },
});

function render(text: string): DocumentFragment {
  const fragment =
    DOMPurify.sanitize(marked.parse(text, { async: false }), {
      ALLOWED_TAGS: TAGS,
      ALLOWED_ATTR: ATTRIBUTES,
      ADD_URI_SAFE_ATTR: ATTRIBUTES.filter((name) => name !== "href"),
      ALLOWED_URI_REGEXP: LINK,
      ALLOW_DATA_ATTR: false,
      ALLOW_ARIA_ATTR: false,
      RETURN_DOM_FRAGMENT: true,
    }) ?? new DocumentFragment();
  // Loading an image would tell its server who reads the notes.
  for (const image of fragment.querySelectorAll("img")) image.replaceWith(image.alt);
  for (const anchor of fragment.querySelectorAll<HTMLAnchorElement>("a[href^='http' i]")) {
    Object.assign(anchor, { target: "_blank", rel: "noreferrer" });
  }
  return fragment;
}

/** Render Markdown with a sanitised subset of HTML: no scripts, styles, forms or images. */
export function Markdown({ text }: { text: string }) {
  const element = useRef<HTMLDivElement>(null);
  useLayoutEffect(() => element.current?.replaceChildren(render(text)), [text]);
  return <div ref={element} class="markdown" />;
}
