/** A Vite plugin that renders `docs/` as static pages in `manual/`, so that help works without Internet access. */
import { readdirSync, readFileSync } from "node:fs";
import { Marked } from "marked";
import type { Plugin } from "vite";

const DOCS = "../docs";
/** The directories in the navigation. The others are reached through links. */
const SECTIONS = { "operating/": "Operating", "reference/": "Reference" };

const escapeHtml = (text: string) => text.replace(/[&<>"]/g, (character) => `&#${character.charCodeAt(0)};`);
const pageName = (file: string) => file.replace(/\.md$/, ".html");

/** Heading IDs follow GitHub's rule, which the links in the sources assume. */
const slug = (heading: string) =>
  heading
    .toLowerCase()
    .replace(/[^\p{L}\p{N} _-]/gu, "")
    .replaceAll(" ", "-");

function renderBody(file: string, source: string, files: string[]): string {
  return new Marked({
    renderer: {
      html: ({ text }) => escapeHtml(text),
      heading({ depth, text, tokens }) {
        return `<h${depth} id="${slug(text)}">${this.parser.parseInline(tokens)}</h${depth}>\n`;
      },
      link({ href, tokens }) {
        const label = this.parser.parseInline(tokens);
        if (/^https?:/.test(href)) return `<a href="${escapeHtml(href)}" rel="noreferrer">${label}</a>`;
        const { pathname, hash } = new URL(href, `file:///docs/${file}`);
        const target = pathname.replace("/docs/", "");
        // Source files are not part of the manual.
        return files.includes(target) ? `<a href="/manual/${pageName(target)}${hash}">${label}</a>` : label;
      },
    },
  }).parse(source, { async: false });
}

function renderNavigation(titles: Map<string, string>, current: string): string {
  const sections = Object.entries(SECTIONS).map(([directory, heading]) => {
    const links = [...titles]
      .filter(([file]) => file.startsWith(directory))
      .sort((a, b) => a[1].localeCompare(b[1], "en"))
      .map(([file, title]) => `<a href="/manual/${pageName(file)}" aria-current="${file === current}">${title}</a>`);
    return `<h2>${heading}</h2>${links.join("")}`;
  });
  return `<nav aria-label="Manual"><a href="/">Back to Kvorum</a>${sections.join("")}</nav>`;
}

export const manual: Plugin = {
  name: "manual",
  generateBundle(_options, bundle) {
    const emit = (name: string, source: string | Buffer) =>
      this.emitFile({ type: "asset", fileName: `manual/${name}`, source });
    const all = readdirSync(DOCS, { recursive: true, encoding: "utf8" }).sort();
    const files = all.filter((file) => file.endsWith(".md"));
    const read = (file: string) => readFileSync(`${DOCS}/${file}`, "utf8");
    const titles = new Map(files.map((file) => [file, escapeHtml(read(file).match(/^# (.*)/)?.[1] ?? file)]));
    const icon = Object.keys(bundle).find((name) => name.endsWith(".svg"));

    emit("manual.css", readFileSync("src/styles/manual.css"));
    for (const image of all.filter((file) => file.endsWith(".png"))) emit(image, readFileSync(`${DOCS}/${image}`));
    for (const file of files) {
      emit(
        pageName(file),
        `<!doctype html><html lang="en"><meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>${titles.get(file)} · Kvorum manual</title>
<link rel="icon" href="/${icon}"><link rel="stylesheet" href="/manual/manual.css">
<main>${renderBody(file, read(file), files)}</main>${renderNavigation(titles, file)}</html>`,
      );
    }
  },
};
