// ESLint's recommended rules, read from ESLint itself so that no other package is needed.
const { builtinRules } = require("eslint/use-at-your-own-risk");

const recommended = [...builtinRules].filter(([, rule]) => rule.meta.docs.recommended);
const globals = (names) => Object.fromEntries(names.map((name) => [name, "readonly"]));
const ofNode = Object.getOwnPropertyNames(globalThis);
const ofBrowsers = "DOMParser Node ResizeObserver addEventListener confirm document getSelection history location print window".split(" ");

module.exports = [
  // They predate this check.
  { ignores: ["client/cli/templates/node/handler.js", "node/dashboard/assets/dashboard.js", "runtime/adapter/src/handlers/{lambda,node}.js"] },
  { rules: Object.fromEntries(recommended.map(([name]) => [name, "error"])) },
  { languageOptions: { sourceType: "commonjs", globals: globals(ofNode) } },
  { files: ["node/dashboard/**"], languageOptions: { sourceType: "module", globals: globals(ofBrowsers) } },
];
