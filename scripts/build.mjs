// `npm run build`: compiles src/ to dist/, bundles the command line and links the launcher.

import { build } from "./set-up.mjs";

build();
