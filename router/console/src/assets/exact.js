// @ts-check
/**
 * A JSON parser that preserves values exactly. JavaScript numbers have 53 bits of precision and user data may need more, so
 * selected members are kept as text instead of being parsed.
 */

/** Unparsed JSON text. */
export class RawJson {
  /** @param {string} json */
  constructor(json) {
    this.json = json;
  }
}

const TOKEN = /\s*("[^"\\]*(?:\\.[^"\\]*)*"|[{}[\],:]|[^\s{}[\],:"]+)/gy;

/**
 * Parses JSON. Members with one of the given names are returned as `RawJson`.
 * @param {string} text
 * @param {string[]} names
 * @returns {any}
 */
export function read(text, names) {
  const tokens = new RegExp(TOKEN);
  const next = () => {
    const found = tokens.exec(text);
    if (!found) throw new SyntaxError('the response is truncated');
    return found[1];
  };

  /** Consumes the next value and returns its text. */
  const skip = () => {
    const begin = tokens.lastIndex;
    let depth = 0;
    do {
      const token = next();
      if (token === '{' || token === '[') depth += 1;
      else if (token === '}' || token === ']') depth -= 1;
    } while (depth > 0);
    return new RawJson(text.slice(begin, tokens.lastIndex).trim());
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
 * Pretty-prints JSON without changing any token.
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
