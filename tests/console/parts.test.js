// @ts-check
/** Unit tests for the console modules that need no browser. */

import assert from 'node:assert/strict';
import { test } from 'node:test';

import { field, percent, shown, textOf } from '../../router/console/src/assets/bytes.js';
import { diff } from '../../router/console/src/assets/diff.js';
import { RawJson, pretty, read } from '../../router/console/src/assets/exact.js';
import { parse, quantile } from '../../router/console/src/assets/metrics.js';

test('raw JSON values are preserved exactly', () => {
  const value = '{"b": 12345678901234567890123, "a": [1.10, "]\\"}"], "1": null}';
  const found = read(`{"items":[{"key":"/a","value":${value} ,"revision":7},{"value":-0.50}],"more":false,"none":{}}`, [
    'value',
  ]);
  assert.deepEqual(
    found.items.map((/** @type {any} */ item) => item.value),
    [new RawJson(value), new RawJson('-0.50')],
  );
  assert.equal(found.items[0].revision, 7);
  assert.equal(found.more, false);
  assert.throws(() => read('{"value": [1, 2', ['value']));
});

test('pretty-printing changes only whitespace', () => {
  for (const json of ['{"a":[1,{},[],"x, {y"],"b":{"c":null}}', '[]', '"a"', '-1']) {
    assert.equal(pretty(json), JSON.stringify(JSON.parse(json), null, 2));
  }
  assert.equal(pretty('[1.10]'), '[\n  1.10\n]');
});

test('both texts can be reconstructed from their diff', () => {
  // A seeded generator keeps the test deterministic.
  let seed = 7;
  const next = (/** @type {number} */ below) => {
    seed = (seed * 48271) % 2147483647;
    return seed % below;
  };
  const text = () => Array.from({ length: next(12) }, () => 'abcd'[next(4)]).join('\n');
  for (let round = 0; round < 2000; round += 1) {
    const [from, to] = [text(), text()];
    const lines = diff(from, to);
    const side = (/** @type {string} */ kind) =>
      lines.filter((line) => line.kind === ' ' || line.kind === kind).map((line) => line.text);
    assert.equal(side('-').join('\n'), from);
    assert.equal(side('+').join('\n'), to);
  }
  const [one, other] = ['a', 'b'].map((mark) => Array.from({ length: 5000 }, (_, line) => mark + line).join('\n'));
  assert.equal(diff(one, other).length, 10_000);
});

test('keys are bytes', () => {
  const key = field({ key64: '/3g=' }, 'key');
  assert.equal(textOf(key), null);
  assert.equal(percent(key), '%ff%78');
  assert.equal(shown(key), '\\xffx');
  assert.equal(percent(field({ key: '/é ?' }, 'key')), '%2F%C3%A9%20%3F');
});

test('metrics are parsed from the Prometheus text format', () => {
  const text = '# HELP a_total x\na_total{route="/v1/kv/{key}",code="200"} 12\na_total_more{x="1"} 3\nb{le="+Inf"} 5\n';
  assert.deepEqual(parse(text, ['a_total']), [{ name: 'a_total', labels: { route: '/v1/kv/{key}', code: '200' }, value: 12 }]);
  const buckets = new Map([
    [Infinity, 100],
    [0.01, 90],
    [0.001, 50],
  ]);
  assert.equal(quantile(buckets, 0.5), 0.001);
  assert.ok(Math.abs(quantile(buckets, 0.7) - 0.0055) < 1e-9);
  assert.equal(quantile(buckets, 0.99), 0.01);
  assert.ok(Number.isNaN(quantile(new Map([[Infinity, 0]]), 0.5)));
});
