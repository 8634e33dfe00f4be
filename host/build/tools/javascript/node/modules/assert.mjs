// @ts-expect-error: the package is installed with the build tools, not in this repository.
import assert from "assert/build/assert.js";
// @ts-expect-error: the package is installed with the build tools, not in this repository.
import comparisons from "assert/build/internal/util/comparisons.js";

import { isDeepEqual, isDeepStrictEqual } from "../equality.mjs";

Object.assign(comparisons, { isDeepEqual, isDeepStrictEqual });

export default assert;
