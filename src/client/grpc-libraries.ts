/** Loads the gRPC libraries when a command needs them. In a member they would take 3 MB, which every full garbage collection visits. */
import type * as Grpc from "@grpc/grpc-js";
import type * as ProtoLoader from "@grpc/proto-loader";

export function grpcJs(): typeof Grpc {
  const library = require("@grpc/grpc-js") as typeof Grpc;
  // It logs errors to stderr, which it also returns.
  library.setLogVerbosity(library.logVerbosity.NONE);
  return library;
}

export function protoLoader(): typeof ProtoLoader {
  return require("@grpc/proto-loader") as typeof ProtoLoader;
}
