import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { gzipSync } from "node:zlib";
import { po } from "gettext-parser";
import { defineConfig, type Plugin } from "vite";

/** Write a .gz file beside each asset, so that the gateway never compresses at run time. */
const precompress: Plugin = {
  name: "precompress",
  writeBundle({ dir }, bundle) {
    for (const name of Object.keys(bundle).filter((name) => !/\.(woff2|png)$/.test(name))) {
      writeFileSync(`${dir}/${name}.gz`, gzipSync(readFileSync(`${dir}/${name}`), { level: 9 }));
    }
  },
};

/** Collect the licences of the bundled packages in licenses.txt. */
const licenses: Plugin = {
  name: "licenses",
  generateBundle() {
    const roots = [...this.getModuleIds()].flatMap((id) => id.match(/^\/.*node_modules\/(?:@[^/]+\/)?[^/]+/) ?? []);
    const notices = [...new Set(roots)].sort().map((root) => {
      const { name, version, license } = JSON.parse(readFileSync(`${root}/package.json`, "utf8"));
      const files = readdirSync(root, { recursive: true, encoding: "utf8" }).filter((file) =>
        /(^|\/)LICENSE/.test(file),
      );
      const texts = files.sort().map((file) => readFileSync(`${root}/${file}`, "utf8"));
      return [`== ${name} ${version} (${license}), unmodified from the npm package ==`, ...texts].join("\n\n");
    });
    this.emitFile({ type: "asset", fileName: "licenses.txt", source: notices.join("\n\n") });
  },
};

/** Remove unused icons from Lucide's index. Parsing all of them would take half of the build time. */
const usedIcons: Plugin = {
  name: "used-icons",
  transform(code, id) {
    if (!id.endsWith("/lucide-preact.mjs") || this.meta.watchMode) return null;
    const files = readdirSync("src", { recursive: true, encoding: "utf8" }).filter((file) => /\.tsx?$/.test(file));
    const words = new Set(files.flatMap((file) => readFileSync(`src/${file}`, "utf8").match(/\w+/g) ?? []));
    const isUsed = (line: string) => line.match(/(?<=default as )\w+/g)?.some((name) => words.has(name));
    return code.split("\n").filter(isUsed).join("\n");
  },
};

/** Turn a gettext catalogue into a module in ttag's compact format, without its untranslated entries. */
const catalogues: Plugin = {
  name: "catalogues",
  transform(code, id) {
    if (!id.endsWith(".po")) return null;
    const { headers, translations } = po.parse(code);
    const contexts = Object.entries(translations).map(([context, entries]) => {
      const translated = Object.values(entries).filter(({ msgid, msgstr }) => msgid && msgstr.every(Boolean));
      return [context, Object.fromEntries(translated.map(({ msgid, msgstr }) => [msgid, msgstr]))];
    });
    return `export default ${JSON.stringify({ headers, contexts: Object.fromEntries(contexts) })}`;
  },
};

export default defineConfig({
  plugins: [catalogues, usedIcons, licenses, precompress],
  resolve: { alias: { "@": fileURLToPath(new URL("src", import.meta.url)) } },
  build: {
    outDir: "../gateway/static",
    emptyOutDir: true,
    target: "es2022",
    assetsInlineLimit: 0,
    reportCompressedSize: false,
    modulePreload: { polyfill: false },
    rollupOptions: { input: ["index.html", "console.html"] },
  },
});
