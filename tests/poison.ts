/** Makes a test fail that reads a buffer after its return to the pool: bunfig.toml loads this before the tests. */
import { poisonReturnedBuffers } from "../src/net/grpc/spare-buffers.ts";

poisonReturnedBuffers();
