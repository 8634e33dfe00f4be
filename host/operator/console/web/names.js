// Splits long names for display. Names wrap instead of being cut, because two of them can differ anywhere.

const SHORT_NAME = 20;
const LONG_NAME = 28;
const SHORTEST_ENDING = 12;

/**
 * Separates the namespace of a long name. The ending can have several parts, because `v1` alone says nothing.
 * @param {string} name
 * @returns {[namespace: string, ending: string]}
 */
export function splitNamespace(name) {
  if (name.length <= LONG_NAME) return ["", name];
  const end = name.slice(0, -SHORTEST_ENDING).search(/[./:+][^./:+]*$/) + 1;
  return [name.slice(0, end), name.slice(end)];
}

/**
 * The words of a name. A line may break between them.
 * @param {string} name
 */
export const words = (name) => name.split(/(?<=[./:+_])|(?<=\p{Ll})(?=\p{Lu})/u);

/** A short name stays on one line. @param {string} name */
export const isShort = (name) => name.length <= SHORT_NAME;

/**
 * Shortens an event or message id. A hash keeps its start; other ids also keep their end, which is often a counter.
 * @param {string} id
 */
export const shortId = (id) =>
  /^[0-9a-f]{64}$/.test(id) ? `${id.slice(0, 12)}…` : id.replace(/^(.{10}).{3,}(.{8})$/su, "$1…$2");

/** Shortens the hashes in a text such as "waits for ID". @param {string} text */
export const shortHashes = (text) => text.replace(/\b[0-9a-f]{64}\b/g, shortId);

/**
 * Shortens a UUID within a session id. Both ends stay, because ordered UUIDs begin alike.
 * @param {string} session
 */
export const shortSession = (session) =>
  session.replace(/([\da-f]{8})(?:-[\da-f]{4}){3}-[\da-f]{8}([\da-f]{4})/i, "$1…$2");

/** @param {{ event_type: string | null, session: string | null }} event */
export const eventTitle = ({ event_type: type, session }) => [type || "No type", session].filter(Boolean).join(" · ");
