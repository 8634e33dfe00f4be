import { parse as parseStream } from "csv-parse";
import { parse } from "csv-parse/sync";

const TEXT = '\ufeffname;total\r\n"Müller; ""M""";30.30\r\nLi;7\r\n';
const OPTIONS = { bom: true, columns: true, delimiter: ";", cast: true };

export async function run() {
  const streamed = [];
  for await (const record of parseStream(TEXT, OPTIONS)) streamed.push(record);
  return [parse(TEXT, OPTIONS), streamed];
}
