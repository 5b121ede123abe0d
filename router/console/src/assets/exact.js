// @ts-check
/**
 * JSON whose values stay as they were written. Numbers of browsers have 53 bits, and those of users may have more: what
 * stands under the names of values isn't read, but kept as text.
 */

/** JSON as somebody wrote it. */
export class Written {
  /** @param {string} json */
  constructor(json) {
    this.json = json;
  }
}

const TOKEN = /\s*("[^"\\]*(?:\\.[^"\\]*)*"|[{}[\],:]|[^\s{}[\],:"]+)/gy;

/**
 * Reads JSON. Members with one of these names are `Written`.
 * @param {string} text
 * @param {string[]} names
 * @returns {any}
 */
export function read(text, names) {
  const tokens = new RegExp(TOKEN);
  const next = () => {
    const found = tokens.exec(text);
    if (!found) throw new SyntaxError('the answer is cut');
    return found[1];
  };

  /** The text of the value that comes next. */
  const skip = () => {
    const begin = tokens.lastIndex;
    let depth = 0;
    do {
      const token = next();
      if (token === '{' || token === '[') depth += 1;
      else if (token === '}' || token === ']') depth -= 1;
    } while (depth > 0);
    return new Written(text.slice(begin, tokens.lastIndex).trim());
  };

  /** @param {string} token @returns {any} */
  const value = (token) => {
    if (token === '[') {
      const list = [];
      for (let item = next(); item !== ']'; item = next()) if (item !== ',') list.push(value(item));
      return list;
    }
    if (token !== '{') return JSON.parse(token);
    /** @type {Record<string, any>} */
    const object = Object.create(null);
    for (let name = next(); name !== '}'; name = next()) {
      if (name === ',') continue;
      const member = JSON.parse(name);
      next();
      object[member] = names.includes(member) ? skip() : value(next());
    }
    return object;
  };

  return value(next());
}

/**
 * The same JSON, with a line for each part.
 * @param {string} json
 */
export function pretty(json) {
  const tokens = Array.from(json.matchAll(new RegExp(TOKEN.source, 'g')), (found) => found[1]);
  let out = '';
  let depth = 0;
  const line = () => `\n${'  '.repeat(depth)}`;
  tokens.forEach((token, at) => {
    const before = tokens[at - 1];
    if (token === '}' || token === ']') {
      depth -= 1;
      out += before === '{' || before === '[' ? token : line() + token;
      return;
    }
    if (before === '{' || before === '[' || before === ',') out += line();
    out += token === ':' ? ': ' : token;
    if (token === '{' || token === '[') depth += 1;
  });
  return out;
}
