/** Finds the UI's messages in the source, and text that is not marked as a message. */
import { readdirSync, readFileSync } from "node:fs";
import ts from "typescript";

/** Names that are the same in every language. */
const NAMES = new Set(readFileSync(new URL("../locales/names.txt", import.meta.url), "utf8").split("\n"));
/** Attributes and properties whose values are never prose. */
const CODE_KEYS = /^(class|className|rel|d|allow|sandbox|autocomplete|autoComplete|accept|pattern|font|headers)$/;
/** Functions whose arguments are never prose. */
const CODE_CALLS =
  /^(classes|matchMedia|RegExp|shellCommand|verbatim|closest|matches|querySelector(All)?|(starts|ends)With|includes|setRequestHeader)$/;

export function sourceFiles() {
  return readdirSync("src", { recursive: true, encoding: "utf8" })
    .filter((name) => /(?<!\.d)\.tsx?$/.test(name))
    .sort()
    .map((name) =>
      ts.createSourceFile(`src/${name}`, readFileSync(`src/${name}`, "utf8"), ts.ScriptTarget.Latest, true),
    );
}

export function* walk(node) {
  yield node;
  const children = [];
  ts.forEachChild(node, (child) => void children.push(child));
  for (const child of children) yield* walk(child);
}

export const place = (node) =>
  `${node.getSourceFile().fileName}:${node.getSourceFile().getLineAndCharacterOfPosition(node.getStart()).line + 1}`;

/** Return a literal's text, with numbered placeholders as ttag looks it up. */
export function textOf(node) {
  if (!ts.isTemplateExpression(node)) return node.text;
  return node.head.text + node.templateSpans.map(({ literal }, index) => `\${${index}}${literal.text}`).join("");
}

const lastName = (node) => (ts.isPropertyAccessExpression(node) ? node.name.text : node.getText());
const isCallOf = (node, name) => ts.isCallExpression(node) && lastName(node.expression) === name;

/** Return the message that a node marks, if any: t`…`, jt`…`, c("context").t`…` or plural(n, msgid`…`, `…`). */
export function messageOf(node) {
  if (!ts.isTaggedTemplateExpression(node) || !/^(t|jt|msgid)$/.test(lastName(node.tag))) return undefined;
  const owner = node.tag.expression;
  return {
    msgid: textOf(node.template),
    msgid_plural: isCallOf(node.parent, "plural") ? textOf(node.parent.arguments[2]) : undefined,
    msgctxt: owner && isCallOf(owner, "c") ? owner.arguments[0].text : undefined,
    values: node.template.templateSpans?.map(({ expression }) => expression.getText().replace(/\s+/g, " ")) ?? [],
  };
}

function isCode(node) {
  const { parent } = node;
  if (ts.isTaggedTemplateExpression(parent) || ts.isLiteralTypeNode(parent) || ts.isCaseClause(parent)) return true;
  if (isCallOf(parent, "plural") || isCallOf(parent, "c")) return true;
  if (ts.isBinaryExpression(parent) && /^([!=]==|in)$/.test(parent.operatorToken.getText())) return true;
  return Boolean(
    ts.findAncestor(parent, (above) => {
      if (ts.isFunctionLike(above)) return "quit";
      if (ts.isJsxElement(above)) return /^(code|kbd)$/.test(above.openingElement.tagName.getText()) || "quit";
      if (ts.isCallExpression(above) || ts.isNewExpression(above)) {
        return node.pos >= above.expression.end && CODE_CALLS.test(lastName(above.expression));
      }
      return (ts.isJsxAttribute(above) || ts.isPropertyAssignment(above)) && CODE_KEYS.test(above.name.getText());
    }),
  );
}

/** Prose has a capitalised word, or a word next to a space. Identifiers such as `VM.Audit` and `KeyA` have neither. */
const PROSE =
  /^[A-Z]{2,}(-[a-z]| [A-Z]{2})|(^|[ (])[A-Z][a-z]+(-[a-z]+)*([ ,:;)…?]|\.( |$)|$)|(^|[ (])[a-z]{2,}[,:.]? | [a-z]{2,}([ ,:.)…]|$)/;

/** Return true for a literal, JSX text or property name that looks like prose and is not marked. */
export function isUnmarked(node) {
  const isKey = ts.isIdentifier(node) && ts.isPropertyAssignment(node.parent) && node.parent.name === node;
  if (!isKey && !ts.isStringLiteralLike(node) && !ts.isTemplateExpression(node) && !ts.isJsxText(node)) return false;
  const text = textOf(node);
  const isProse = ts.isJsxText(node) ? /[A-Za-z][a-z]/.test(text) : PROSE.test(text);
  return isProse && !NAMES.has(text.trim()) && !/^kvorum /.test(text) && !isCode(node);
}
