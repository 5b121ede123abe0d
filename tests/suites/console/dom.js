// @ts-check
/** A minimal document, with which a unit test reaches the event handlers of a page. */

/** @type {any[]} */
const created = [];

class FakeNode {
  /** @type {FakeNode[]} */
  childNodes = [];
  children = this.childNodes;
  classList = { toggle() {} };
  returnValue = '';

  constructor(nodeName = '', data = '') {
    this.nodeName = nodeName;
    this.data = data;
    created.push(this);
  }

  /** @returns {string} */
  get textContent() {
    return this.data + this.childNodes.map((child) => child.textContent).join('');
  }

  append = (/** @type {FakeNode} */ child) => this.childNodes.push(child);
  appendChild = this.append;
  insertBefore = this.append;
  setAttribute() {}
  showModal() {}
  remove() {}
  onclose() {}

  close(returnValue = '') {
    this.returnValue = returnValue;
    this.onclose();
  }
}

/** Installs an empty document, and stops the timers. @param {import('node:test').TestContext} context */
export function installDocument(context) {
  context.mock.timers.enable({ apis: ['setTimeout'] });
  created.length = 0;
  const create = (name = '') => new FakeNode(name);
  const document = {
    body: create(),
    createElement: create,
    createComment: create,
    createDocumentFragment: create,
    createTextNode: (data = '') => new FakeNode('#text', data),
    getElementById: create,
    querySelector: () => null,
  };
  Object.assign(globalThis, { document, location: { origin: '' }, Node: FakeNode, HTMLElement: FakeNode });
}

/** Waits for an element with a text, and returns the newest one. @param {string} name @param {string} text */
export async function find(name, text) {
  for (let turn = 0; turn < 1000; turn++) {
    const found = created.findLast((node) => node.nodeName === name && node.textContent.includes(text));
    if (found) return found;
    await new Promise(setImmediate);
  }
  throw new Error(`no ${name} contains "${text}"`);
}

/** @param {string} label */
export async function click(label) {
  (await find('button', label)).onclick();
}
