/**
 * Requests to the hosts that `sprag.toml` grants: `grant = ["http:api.example.com"]`.
 *
 * A request cannot be rolled back, so a repeated run sends it again. Send one request with an effect per message, with
 * the event id as its idempotency key.
 *
 * @module
 */

import { Failure } from './index.js';

/**
 * A request without a response. `failed` is transient, and the server may have processed the request. The other errors
 * fail the run as `http-denied`, `http-invalid` or `http-too-much`.
 */
export class HttpFailed extends Failure {
  error: 'denied' | 'invalid' | 'too-much' | 'failed';
}

/** A complete HTTP response. */
export class Answer {
  host: string;
  status: number;
  /** Names, in lower case, with the bytes of their values. */
  headers: [string, Uint8Array][];
  body: Uint8Array;
  /** The first value of a header. Names are case-insensitive. A value that is not UTF-8 is read as ISO-8859-1. */
  header(name: string): string | undefined;
  /** All values of a repeated header, such as `Set-Cookie` or `Link`, in the server's order. */
  headerValues(name: string): string[];
  /** The body in the charset of its `Content-Type`, which can be any that `TextDecoder` has; by default UTF-8. */
  text(): string;
  /** The body as JSON in UTF-8, whatever its charset. Any other body fails the run as `http-answer`. */
  json(): any;
  /**
   * Returns the response if its status is 2xx. Statuses 408, 425, 429 and 5xx throw a transient failure that honours
   * `Retry-After`; others fail as `http-status`.
   */
  success(): Answer;
}

export interface Options {
  headers?: Record<string, string>;
  /** A JSON body. `Content-Type` is `application/json` unless `headers` sets it. */
  json?: unknown;
  body?: string | Uint8Array;
  /**
   * Milliseconds for connecting, for the first byte and for each read. It defaults to, and is capped at, the point
   * where a tenth of the run's time is left.
   */
  timeout?: number;
  /** With `false`, no compression is requested, and a compressed body is returned as the server sent it. */
  decompress?: boolean;
}

/** Sends a request and waits for the complete response, whatever its status. Redirects are not followed. */
export function request(method: string, url: string, options?: Options): Answer;
/** Sends a GET request; see {@link request}. */
export function get(url: string, options?: Options): Answer;
/** Sends a POST request; see {@link request}. */
export function post(url: string, options?: Options): Answer;
/** Sends a PUT request; see {@link request}. */
export function put(url: string, options?: Options): Answer;
/** Sends a PATCH request; see {@link request}. */
export function patch(url: string, options?: Options): Answer;
/** Sends a DELETE request; see {@link request}. */
export function remove(url: string, options?: Options): Answer;
