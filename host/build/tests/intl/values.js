// Names, web classes, dates and text in any script. A test compares the results in a handler with those on Node.js.

class Invoice {
  static draft = () => new Invoice();
}
class Request {}
class Event {}
class Named {
  static name() {}
}

// cases.js and the SDK have these names too, so the bundler renames them.
function results() {}
const handler = () => {};

function names() {
  const publish = async () => {};
  const { fallback = () => {} } = {};
  const ZONES = class {};
  function* MARKS() {}
  const object = { method() {}, arrow: () => {}, expression: function ATOMS() {} };
  return [
    [Invoice.draft(), new Request(), new Event()].map((it) => it.constructor.name),
    [results, handler, publish, fallback, ZONES, MARKS, Invoice.draft, ...Object.values(object)].map((it) => it.name),
    typeof Named.name,
    [new (class extends Request {})().constructor.name],
    (({ results = () => {}, handler = class {} }) => [results.name, handler.name])({}),
    new Function(
      `return (${() =>
        [1].map((it) => {
          const double = () => 2 * it;
          return double();
        })})()`,
    )(),
  ];
}

const MANY = Array.from({ length: 20 }, (_, index) => [`x-${index % 7}`, `${index}`]);
const REPEATED = [
  { Authorization: "old", authorization: "older" },
  [
    ["Authorization", "a"],
    ["accept", "b"],
    ["authorization", "c"],
    ["AUTHORIZATION", "d"],
  ],
  [
    ["Cookie", "a=1"],
    ["set-cookie", "c=3"],
    ["cookie", " b=2 "],
    ["Set-Cookie", "d=4"],
    ["set-cookie", "e=5"],
  ],
  MANY,
  [...MANY, ...Array.from({ length: 40 }, (_, index) => [index % 2 ? "set-cookie" : `y-${index}`, `id=${index}`])],
];

function headers() {
  const creators = [
    (init) => new Headers(init),
    (init) => new Headers(new Headers(init)),
    (init) => new globalThis.Request("https://example.com/", { method: "POST", headers: init }).headers,
    (init) => new Response(null, { headers: init }).clone().headers,
    (init) => Response.json(1, { headers: init }).headers,
  ];
  const edits = [
    () => {},
    (it, name) => it.set(name, "new"),
    (it, name) => it.append(name, "new"),
    (it, name) => it.delete(name),
  ];
  return creators.flatMap((create) =>
    REPEATED.flatMap((init) =>
      ["Authorization", "cookie", "set-cookie", "x-3"].flatMap((name) =>
        edits.map((edit) => {
          const fields = create(init);
          // The engine's Response.json adds it.
          fields.delete("content-length");
          edit(fields, name);
          return [fields.get(name), [...fields].join("|"), fields.getSetCookie().join(), [...fields.values()].join()];
        }),
      ),
    ),
  );
}

function forms() {
  return [FormData, URLSearchParams].flatMap((Form) =>
    ["set", "append", "delete"].map((method) => {
      const form = new Form();
      for (const [index, name] of [..."abaacab"].entries()) form.append(name, `${index}`);
      if (Form === FormData) form.append("file", new Blob(["x"], { type: "text/csv" }), "x.csv");
      form[method](...(method === "delete" ? ["a"] : ["a", 5]));
      if (Form === FormData) form.set("file", new Blob(["y"], { type: "text/plain" }), "y.txt");
      return [...form].map(([name, value]) => [name, value.name ?? value, value.type]);
    }),
  );
}

async function pipe(chunks, transform) {
  const source = new ReadableStream({
    start(controller) {
      for (const chunk of chunks) controller.enqueue(new Uint8Array(chunk));
      controller.close();
    },
  });
  const output = [];
  for await (const chunk of source.pipeThrough(transform)) output.push(...chunk);
  return output;
}

async function decompression() {
  const rows = new TextEncoder().encode(Array.from({ length: 500 }, (_, index) => `row ${index}\n`).join(""));
  const outcomes = [];
  for (const format of ["gzip", "deflate"]) {
    const bytes = await pipe([rows], new CompressionStream(format));
    const inputs = {
      whole: [bytes],
      split: [bytes.slice(0, 1), bytes.slice(1, -1), bytes.slice(-1)],
      truncated: [bytes.slice(0, -100)],
      withoutTrailer: [bytes.slice(0, -1)],
      corrupt: [bytes.with(-1, bytes.at(-1) ^ 1)],
      empty: [],
      onlyHeader: [bytes.slice(0, 8)],
      changed: [bytes.with(-6, bytes.at(-6) ^ 1)],
      nothing: [await pipe([], new CompressionStream(format))],
    };
    if (format === "gzip") {
      const joined = Uint8Array.of(...bytes, ...inputs.nothing[0], ...bytes);
      Object.assign(inputs, { members: [bytes, bytes], joined: [joined], truncatedMember: [joined.slice(0, -1)] });
    }
    for (const [name, chunks] of Object.entries(inputs)) {
      const output = await pipe(chunks, new DecompressionStream(format)).catch(() => undefined);
      outcomes.push([format, name, output?.length ?? "error"]);
    }
  }
  return outcomes;
}

function dates() {
  const valid = "2026-03-01t10:00:00z|2026-03-01T10:00:00.5z|2026-03-01t10:00:00+01:00|Mar 2026|March, 2026|Sep-2026";
  const months = "2026/03|2026-3|2026.12|2026 Mar";
  const invalid = "2026/13|2026-00|2026-13-01t10:00:00z|2026-03-01t|03/2026|";
  class Deadline extends Date {}
  return [valid, months, invalid]
    .flatMap((list) => list.split("|"))
    .map((text) => [text, Date.parse(text), new Date(text), new Deadline(text).constructor === Deadline]);
}

const PEOPLE = `Anna สมชาย เกษม กมล แก้ว อรุณ अमित अंकित प्रिया कृष्ण क़मर कमल முருகன் রহিম Արամ ნინო አበበ שָׂרָה שרה مُحَمَّد محمد
  پرویز Ọláyẹ́mí Nguyễn Ωμέγα Юлия 田中 さくら 김민수 សុខា မောင် ສົມ 𝐀𝐧𝐧𝐞 Ｂｏｂ ｻﾄｳ`.split(/\s+/);

function text() {
  return [
    PEOPLE.toSorted((a, b) => a.localeCompare(b)),
    ["१०", "९", "8", "๑๑"].sort(new Intl.Collator("en", { numeric: true }).compare),
    PEOPLE.map((it) => [it.normalize("NFKD"), [...new Intl.Segmenter().segment(it)].length, /^\p{L}+$/u.test(it)]),
  ];
}

/** The tags are not literals, so that the build does not include their locales. */
function tags() {
  const valid = "IW-il fil-PH zh-hant-tw de-dd xx de-1996 en-u-ca-buddhist-kn-x-a es-419";
  const malformed = "en_US e en- i-klingon ";
  return [...valid.split(" "), ...malformed.split(" ")].map((tag) => {
    try {
      const locale = new Intl.Locale(tag);
      return [`${locale}`, locale.baseName, locale.region, locale.calendar, locale.numeric];
    } catch (error) {
      return error.name;
    }
  });
}

function displayNames() {
  const codes = { language: "DE xx xxx en_US", region: "US 999 USA", currency: "QQQ usd EURO" };
  return Object.entries(codes).flatMap(([type, list]) =>
    list.split(" ").map((code) => {
      try {
        return new Intl.DisplayNames("en", { type }).of(code);
      } catch (error) {
        return error.name;
      }
    }),
  );
}

/** @type {() => Promise<string[]>} */
export async function values() {
  const lines = [];
  for (const group of [names, headers, forms, decompression, dates, text, tags, displayNames]) {
    for (const [index, value] of (await group()).entries())
      lines.push(`${group.name} ${index} ${JSON.stringify(value)}`);
  }
  return lines;
}
