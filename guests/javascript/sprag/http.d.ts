import { Failure } from './index.js';

export class HttpFailed extends Failure {
  error: 'denied' | 'invalid' | 'too-much' | 'failed';
}

export class Answer {
  host: string;
  status: number;
  headers: [string, Uint8Array][];
  body: Uint8Array;
  header(name: string): string | undefined;
  headerValues(name: string): string[];
  text(): string;
  json(): any;
  success(): Answer;
}

export interface Options {
  headers?: Record<string, string>;
  json?: unknown;
  body?: string | Uint8Array;
  timeout?: number;
  decompress?: boolean;
}

export function request(method: string, url: string, options?: Options): Answer;
export function get(url: string, options?: Options): Answer;
export function post(url: string, options?: Options): Answer;
export function put(url: string, options?: Options): Answer;
export function patch(url: string, options?: Options): Answer;
export function remove(url: string, options?: Options): Answer;
