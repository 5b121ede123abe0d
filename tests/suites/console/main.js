// @ts-check
/**
 * An end-to-end test of the console in a real browser against real nodes. Each step builds on the previous ones.
 *
 * `main.js CAUCUS [CHROMIUM]`
 */

import assert from 'node:assert/strict';

import {
  enablesAuthentication,
  hidesAnExpiredSession,
  managesQuotas,
  managesRoles,
  publishesAsAUser,
  restrictsAUser,
  signsOutEverywhere,
} from './access.js';
import { complaints, displayed, launch, open } from './browser.js';
import { start } from './cluster.js';
import { filtersServices, seesAStandby, seesInvisibleCharacters, seesResourceUsage } from './display.js';
import {
  declaresASchemaForYaml,
  keepsADraft,
  preservesFiles,
  refusesASyntaxError,
  searchesPaths,
  seesDifferences,
} from './files.js';
import { seesAFollowerProblem, seesBackups, seesHolds } from './history.js';
import { maintainsAnInstance, seesChecks, sparesASuccessor } from './instances.js';
import { addsAGroup, addsASchema, editsAKey, putsAKey, rollsBack } from './newcomer.js';
import { browsesABusyDirectory, filtersEvents, findsLoad, seesANodeFail } from './operator.js';

const [program, browserPath = '/usr/bin/chromium'] = process.argv.slice(2);
const cluster = await start(program);
const browser = await launch(browserPath).catch(async (error) => {
  await cluster.stop();
  throw error;
});
try {
  const [page, other] = [await open(cluster.nodes[0]), await open(cluster.nodes[1])];
  assert.equal(new URL(page.url()).pathname, '/console');
  await page.getByText('healthy', { exact: true }).waitFor();
  const paint = await page.evaluate(() => performance.getEntriesByName('first-contentful-paint')[0]?.startTime);
  /** @type {[string, () => Promise<void>][]} */
  const steps = [
    ['puts a key, and sees it arrive through another node', () => putsAKey(page, other)],
    ['edits the key during a concurrent write', () => editsAKey(page, cluster.nodes[2])],
    ['adds a group, and watches the ring until it is balanced', () => addsAGroup(page, other, cluster.nodes[2])],
    ['rolls a configuration back', () => rollsBack(page)],
    ['adds a schema, which rejects a value', () => addsASchema(page)],
    ['edits files, which keep their encoding and line endings', () => preservesFiles(page, cluster.nodes[2])],
    ['sees a syntax error, and overrides it', () => refusesASyntaxError(page, cluster.nodes[2])],
    ['declares a schema for YAML', () => declaresASchemaForYaml(page)],
    ['sees differences above a long history', () => seesDifferences(page, cluster.nodes[2])],
    ['searches paths', () => searchesPaths(page, cluster.nodes[2])],
    ['keeps a draft after each warning', () => keepsADraft(cluster.nodes[0])],
    ['finds the traffic, slow requests and hot key of another node', () => findsLoad(page, cluster.nodes[2])],
    ['filters the events', () => filtersEvents(page, cluster.nodes[2])],
    ['browses a busy directory', () => browsesABusyDirectory(page, other, cluster.nodes[2])],
    ['sees invisible characters and long text', () => seesInvisibleCharacters(page, cluster.nodes[2])],
    ['filters services by health and tag', () => filtersServices(page, cluster.nodes[2])],
    ['sees weights and checks', () => seesChecks(page, cluster.nodes[2])],
    ['starts and ends maintenance', () => maintainsAnInstance(page, cluster.nodes[2])],
    ['removes instances, but no successor', () => sparesASuccessor(page, cluster.nodes[2])],
    ['sees group sizes, CPU and memory', () => seesResourceUsage(page)],
    ['sees a hold, which a compaction breaks', () => seesHolds(program)],
    ['sees the problem of a follower in its health', () => seesAFollowerProblem(cluster.nodes[2])],
    ['sees which revisions the backups cover', () => seesBackups(cluster.nodes[2])],
    ['opens the console of a standby', () => seesAStandby(program, cluster.nodes[2])],
    ['enables authentication, and signs in', () => enablesAuthentication(page, other)],
    ['manages roles and users', () => managesRoles(page, cluster.nodes[2])],
    ['manages quotas', () => managesQuotas(page)],
    ['restricts a user, who sees only permitted pages and buttons', () => restrictsAUser(page, cluster.nodes[1])],
    ['publishes as a user, and signs out with a draft', () => publishesAsAUser(cluster.nodes[1])],
    ['signs out in all tabs and on all nodes', () => signsOutEverywhere(cluster.nodes[1], cluster.nodes[2])],
    ['sees nothing of an expired session as another user', () => hidesAnExpiredSession(cluster.nodes[1])],
    ['sees a node fail', () => seesANodeFail(page, () => cluster.kill(3))],
  ];
  console.log(`first paint after ${Math.round(paint)} ms`);
  for (const [name, step] of steps) {
    const begun = performance.now();
    await step();
    console.log(`ok: ${name}, ${((performance.now() - begun) / 1000).toFixed(1)} s`);
  }
  assert.deepEqual(complaints, []);
} catch (error) {
  console.error('complaints:', complaints, 'last displayed lines:', [...displayed].slice(-30));
  throw error;
} finally {
  await browser.close();
  await cluster.stop();
}
