import { setDefaultTimeout, test } from "bun:test";
import { fuzz } from "./fuzz.ts";

setDefaultTimeout(300_000);

/** `bun tests/net/grpc/http2/fuzz.ts` tries 10 million frames. */
test("random and damaged frames cause no exception, and leave nothing behind", async () => {
  await fuzz(40_000, 1);
});
