import assert from 'node:assert/strict';
import { test } from 'node:test';

import * as handler from './handler.js';
import { TestHost } from './sprag/testing/index.js';

test('greets by name', async () => {
  const host = new TestHost(handler);
  host.config = { greeting: 'Welcome' }; {{config}}
  host.http = () => ({ status: 200 }); {{http}}
  host.sql = () => [{ name: 'WORLD' }]; {{sql}}
  host.state.setJson('greeted/world', 1); {{state}}

  const run = await host.deliver('Greeting', { json: { name: 'world' } });

  assert.equal(run.result, 'done', run.text);
  assert.equal(run.logs.at(-1)?.text, 'Welcome, world!'); {{config}}
  assert.equal(run.logs.at(-1)?.text, 'Hello, world!'); {{no-config}}
  assert.equal(run.requests[0].url, 'http://localhost:8080/healthz'); {{http}}
  assert.deepEqual(run.statements[0].parameters, ['world']); {{sql}}
  assert.equal(host.state.getJson('greeted/world'), 2); {{state}}
});

test('fails on an empty name', async () => {
  const run = await new TestHost(handler).deliver('Greeting', { json: { name: '' } });
  assert.equal(run.kind, 'no-name');
});
