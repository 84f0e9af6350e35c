// The lints of `.ci/console`.

const js = require("@eslint/js");
const globals = require("globals");

module.exports = [
  js.configs.recommended,
  {
    languageOptions: { globals: globals.browser },
    // Keys and values are arbitrary bytes, so patterns match control characters on purpose.
    rules: { "no-control-regex": "off" },
  },
  {
    // WebDriver runs the test as the body of a function.
    files: ["tests/**"],
    languageOptions: { sourceType: "script", parserOptions: { ecmaFeatures: { globalReturn: true } } },
  },
];
