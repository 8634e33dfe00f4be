/**
 * The handler's `config` table in `sprag.toml`.
 *
 * @module
 */

/** The value of this key: a string unchanged, any other value as JSON. */
export function get(key: string): string | undefined;
/** Every key with its value. */
export function all(): [string, string][];
