import { longTest } from "../../../long-test.ts";
import { fuzz } from "./fuzz.ts";

/** `bun tests/net/grpc/http2/fuzz.ts` tries 10 million frames. */
longTest("random and damaged frames cause no exception, and leave nothing behind", async () => {
  await fuzz(40_000, 1);
});
