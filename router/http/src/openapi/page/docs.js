'use strict';
// Renders the OpenAPI document and sends requests from its forms. Data from the node is always inserted as text.

/** The maximum number of characters of a stream to display. */
const SHOWN_MAX = 100000;
let api;

/** Creates an element with attributes and children (elements or text). */
function make(name, attributes, ...inside) {
  const element = document.createElement(name);
  for (const [key, value] of Object.entries(attributes || {})) {
    if (key.startsWith('on')) element.addEventListener(key.slice(2), value);
    else if (value !== false && value !== undefined) element.setAttribute(key, value);
  }
  element.append(...inside.filter((one) => one !== undefined));
  return element;
}

/** Renders text in which backticks delimit code. */
function prose(text) {
  return String(text || '').split('`').map((part, at) => (at % 2 ? make('code', {}, part) : part));
}

function resolve(schema) {
  if (!schema || !schema.$ref) return schema || {};
  return api.components.schemas[schema.$ref.split('/').pop()] || {};
}

/** Returns a short type expression for a schema. */
function type(schema) {
  if (schema === true || !schema) return 'any';
  if (schema.$ref) return schema.$ref.split('/').pop();
  if ('const' in schema) return JSON.stringify(schema.const);
  if (schema.enum) return schema.enum.map((one) => JSON.stringify(one)).join(' | ');
  const ways = schema.anyOf || schema.oneOf;
  if (ways) return ways.map(type).join(' | ');
  if (schema.type === 'array') return `[${type(schema.items)}]`;
  return [schema.type || 'any'].flat().join(' | ');
}

/** Formats a schema with one line for each object field. */
function outline(schema, indent = '', seen = []) {
  const name = schema && schema.$ref;
  if (name && seen.includes(name)) return type(schema);
  const all = name ? [...seen, name] : seen;
  const it = resolve(schema);
  const ways = it.anyOf || it.oneOf;
  if (ways) return ways.map((way) => outline(way, indent, all)).join(`\n${indent}or `);
  if (it.type === 'array') return `[${outline(it.items, indent, all)}]`;
  if (it.contentSchema) return outline(it.contentSchema, indent, all);
  const fields = Object.entries(it.properties || {});
  if (!fields.length) return type(it);
  const required = it.required || [];
  const lines = fields.map(([field, of]) => {
    const comment = of.description ? `   // ${of.description.replace(/\s+/g, ' ')}` : '';
    const mark = required.includes(field) ? '' : '?';
    return `${indent}  ${field}${mark}: ${outline(of, `${indent}  `, all)}${comment}`;
  });
  return `{\n${lines.join('\n')}\n${indent}}`;
}

/** Returns an example body with the required fields. */
function example(schema, depth = 0) {
  const it = resolve(schema);
  const ways = it.anyOf || it.oneOf;
  if (ways) return example(ways[0], depth + 1);
  if (it.enum) return it.enum[0];
  const kind = [it.type].flat()[0];
  if (kind === 'array') return depth > 5 ? [] : [example(it.items, depth + 1)];
  if (kind === 'integer' || kind === 'number') return Math.max(it.minimum || 0, 1);
  if (kind === 'boolean') return false;
  if (kind !== 'object') return '';
  const required = Object.entries(it.properties || {}).filter(([name]) => (it.required || []).includes(name));
  return Object.fromEntries(required.map(([name, of]) => [name, example(of, depth + 1)]));
}

function control(param) {
  const schema = param.schema || {};
  const attributes = { name: param.name, 'data-in': param.in, 'aria-label': param.name, required: param.required && '' };
  const choices = schema.enum || (schema.type === 'boolean' && [true, false]);
  if (choices) {
    const options = ['', ...choices].map((one) => make('option', { value: String(one) }, String(one)));
    return make('select', attributes, ...options);
  }
  return make('input', { ...attributes, placeholder: 'example' in param ? `e.g. ${param.example}` : type(schema) });
}

/** Builds the request that a form describes. */
function request(method, path, form) {
  const query = [];
  const headers = {};
  for (const input of form.querySelectorAll('[data-in]')) {
    const { name, value } = input;
    if (value === '') {
      if (input.required) throw new Error(`${name} is required`);
    } else if (input.dataset.in === 'path') path = path.replace(`{${name}}`, encodeURIComponent(value));
    else if (input.dataset.in === 'query') query.push(`${name}=${encodeURIComponent(value)}`);
    else headers[name] = value;
  }
  const body = form.querySelector('textarea');
  const options = { method: method.toUpperCase(), headers };
  if (body && body.value !== '') {
    options.body = body.value;
    headers['Content-Type'] = form.querySelector('[data-media]').value;
  }
  // The URL is relative to this page, so it also works under a proxy's path prefix.
  const url = new URL(`..${path}${query.length ? `?${query.join('&')}` : ''}`, location.href);
  return { url, options };
}

/** Formats a request as a `curl` command. */
function curl({ url, options }) {
  const quote = (text) => `'${text.replaceAll("'", "'\\''")}'`;
  const headers = Object.entries(options.headers).map(([name, value]) => `-H ${quote(`${name}: ${value}`)}`);
  const body = options.body === undefined ? [] : [`--data-binary ${quote(options.body)}`];
  return ['curl', '-X', options.method, quote(url.href), ...headers, ...body].join(' ');
}

function readable(text, mediaType) {
  // Parsing would round numbers that exceed JavaScript's precision.
  if (!/json$/.test(mediaType) || /\d{16}/.test(text)) return text;
  try {
    return JSON.stringify(JSON.parse(text), null, 2);
  } catch {
    return text;
  }
}

/** Sends a request and displays the response as it arrives. */
async function send(prepared, shown, signal) {
  const begun = performance.now();
  const response = await fetch(prepared.url, { ...prepared.options, signal, cache: 'no-store', redirect: 'error' });
  const took = Math.round(performance.now() - begun);
  const mediaType = (response.headers.get('content-type') || '').split(';')[0];
  const head = ['etag', 'allow', 'caucus-revision', 'caucus-position', 'caucus-warning', 'retry-after'];
  const lines = head.filter((name) => response.headers.has(name)).map((name) => `${name}: ${response.headers.get(name)}`);
  const top = [`${response.status} ${response.statusText}, ${took} ms`, ...lines, ''].join('\n');
  shown.classList.toggle('wrong', response.status >= 400);
  shown.textContent = top;
  if (!response.body) return;
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let text = '';
  for (let next = await reader.read(); !next.done; next = await reader.read()) {
    text = (text + next.value).slice(-SHOWN_MAX);
    shown.textContent = `${top}\n${text}`;
  }
  shown.textContent = `${top}\n${readable(text, mediaType)}`;
}

function trial(method, path, operation, form) {
  const shown = make('pre', { hidden: '', 'aria-live': 'polite' });
  let under;
  const act = (work) => async (event) => {
    event.preventDefault();
    if (under) under.abort();
    under = new AbortController();
    shown.hidden = false;
    shown.classList.remove('wrong');
    try {
      await work(request(method, path, form), under.signal);
    } catch (error) {
      if (error.name !== 'AbortError') {
        shown.classList.add('wrong');
        shown.textContent = String(error.message);
      }
    }
  };
  const buttons = [
    make('button', { onclick: act((prepared, signal) => send(prepared, shown, signal)) }, 'Send'),
    make('button', { type: 'button', onclick: act((prepared) => { shown.textContent = curl(prepared); }) }, 'As curl'),
    make('button', { type: 'button', onclick: () => under && under.abort() }, 'Stop'),
  ];
  form.append(...buttons, shown);
}

function bodyOf(operation) {
  const content = operation.requestBody && operation.requestBody.content;
  if (!content) return [];
  const media = Object.keys(content);
  const schema = content[media[0]].schema;
  const isPlain = !resolve(schema).properties && media.length > 1;
  const text = isPlain ? '' : JSON.stringify(content[media[0]].example || example(schema), null, 2);
  const choices = media.map((one) => make('option', {}, one));
  const area = make('textarea', { 'aria-label': 'body', spellcheck: 'false' });
  area.value = text;
  return [
    make('h3', {}, 'Body ', make('select', { 'data-media': '', 'aria-label': 'media type' }, ...choices)),
    isPlain ? undefined : make('pre', {}, outline(schema)),
    area,
  ];
}

function responsesOf(operation) {
  const rows = Object.entries(operation.responses).flatMap(([status, response]) => {
    const content = Object.entries(response.content || {});
    if (status >= 400) return [make('tr', {}, make('td', {}, status), make('td', {}, ...prose(response.description)))];
    const bodies = content.map(([media, of]) => {
      const each = /event-stream|ndjson/.test(media) ? ', streamed' : '';
      return make('div', {}, make('span', { class: 'dim' }, media + each), make('pre', {}, outline(each ? of.schema.items : of.schema)));
    });
    return [make('tr', {}, make('td', {}, status), make('td', {}, ...(bodies.length ? bodies : [response.description])))];
  });
  return [make('h3', {}, 'Responses'), make('table', {}, ...rows)];
}

/** Renders a route's form. There are many routes, so each is rendered when it is first opened. */
function fill(route, method, path, operation) {
  const form = make('form', { class: 'body' });
  if (operation.description) form.append(make('p', {}, ...prose(operation.description)));
  const rows = operation.parameters.map((param) => make('tr', {},
    make('td', {}, make('code', {}, param.name), param.required ? ' *' : ''),
    make('td', { class: 'input' }, control(param)),
    make('td', { class: 'dim' }, ...prose(param.description))));
  if (rows.length) form.append(make('h3', {}, 'Parameters'), make('table', {}, ...rows));
  form.append(...bodyOf(operation).filter((one) => one));
  trial(method, path, operation, form);
  form.append(...responsesOf(operation));
  route.append(form);
}

function show() {
  const main = document.getElementById('routes');
  document.getElementById('about').replaceChildren(`${api.info.version}. `, ...prose(api.info.description));
  const all = Object.entries(api.paths).flatMap(([path, methods]) =>
    Object.entries(methods).map(([method, operation]) => ({ path, method, operation })));
  for (const { name } of api.tags) {
    const routes = all.filter(({ operation }) => operation.tags.includes(name)).map(({ path, method, operation }) => {
      const route = make('details', { class: 'route', id: operation.operationId },
        make('summary', {}, make('span', { class: `method ${method}` }, method), make('span', { class: 'path' }, path),
          make('span', { class: 'dim' }, operation.summary)));
      route.addEventListener('toggle', () => fill(route, method, path, operation), { once: true });
      return route;
    });
    main.append(make('section', {}, make('h2', {}, name), ...routes));
  }
  const named = document.getElementById(location.hash.slice(1));
  if (named && named.matches('details')) named.open = true;
}

function search(event) {
  const words = event.target.value.toLowerCase().split(/\s+/);
  for (const route of document.querySelectorAll('details.route')) {
    const text = route.querySelector('summary').textContent.toLowerCase();
    route.hidden = !words.every((word) => text.includes(word));
  }
  for (const section of document.querySelectorAll('section')) {
    section.hidden = !section.querySelector('details.route:not([hidden])');
  }
}

document.getElementById('search').addEventListener('input', search);
fetch('openapi.json')
  .then((response) => response.json())
  .then((described) => { api = described; show(); })
  .catch((error) => { document.getElementById('about').textContent = `Failed to load the API description: ${error.message}`; });
