//! A JavaScript workflow's function keeps a zlib stream, whose state is in the host, across its steps.

use std::fs;

use serde_json::json;
use sprag_tests::host::Place;

use super::fixture::call;

/// Its input is too long for the stream to be rebuilt. The steps have streams of their own.
const HANDLER: &str = r#"
import { buffer } from "node:stream/consumers";
import { createGzip, gunzipSync, gzipSync } from "node:zlib";
import { handler } from "./sprag/index.js";
import { workflow } from "./sprag/workflow.js";

const page = (fill) => Buffer.alloc(1 << 20, fill);

export const { describe, handle } = handler({
  Script: workflow(async (w, message) => {
    const gzip = createGzip();
    const packed = buffer(gzip);
    for (const name of message.json()) {
      const fill = await w.step(name, () => {
        createGzip().write("left open");
        return gunzipSync(gzipSync(name)).toString();
      });
      await new Promise((resolve) => gzip.write(page(fill), resolve));
    }
    gzip.end();
    const pages = gunzipSync(await packed);
    return Array.from({ length: pages.length >> 20 }, (_, index) => String.fromCharCode(pages[index << 20]));
  }),
});
"#;

mod variants {
    use super::*;

    #[test]
    fn a_long_stream_continues_after_each_step() {
        let parent = tempfile::tempdir().unwrap();
        Place::of(parent.path()).sprag(&["new", "work", "--lang", "javascript"]).done();
        let project = Place::of(&parent.path().join("work"));
        fs::write(project.path().join("handler.js"), HANDLER).unwrap();
        project.sprag(&["build"]).done();
        let names = json!(["a", "b", "c", "d", "e", "f", "g", "h", "i", "j"]);
        assert_eq!(call(&project.run(), "archive", &names, "50s").ok(), names);
    }
}
