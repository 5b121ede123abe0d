import js from '@eslint/js';
import globals from 'globals';

const console = ['**/router/console/src/assets/*.js'];

export default [
  js.configs.recommended,
  { rules: { 'max-lines': ['error', 600], eqeqeq: 'error', 'no-var': 'error', 'prefer-const': 'error' } },
  { files: console, languageOptions: { globals: globals.browser } },
  // Reject code that the page's content security policy forbids.
  {
    files: console,
    rules: {
      'no-eval': 'error',
      'no-restricted-properties': [
        'error',
        ...['innerHTML', 'outerHTML', 'insertAdjacentHTML', 'write'].map((property) => ({ property })),
      ],
    },
  },
  { files: ['tests/suites/console/*.js'], languageOptions: { globals: { ...globals.node, ...globals.browser } } },
];
