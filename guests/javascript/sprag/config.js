// The handler's `config` table in `sprag.toml`. Needs the import in `wit/world.wit`.

import * as config from 'sprag:handler/config@0.1.7';

import * as check from './arguments.js';

// The value of this key, or undefined: a string unchanged, any other value as JSON.
export function get(key, ...extra) {
  check.noMoreArguments('config.get(key)', extra);
  return config.get(check.toText('key', key));
}

// All of them: `[[key, value], ...]`.
export function all(...extra) {
  check.noMoreArguments('config.all()', extra);
  return config.all();
}
