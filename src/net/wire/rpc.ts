/** The path and the codecs that a client needs to call a gRPC method. The field names match those of grpc-js. */
export interface Rpc<Request, Response> {
  /** The gRPC path: "/package.Service/Method". */
  readonly path: string;
  readonly requestSerialize: (request: Request) => Buffer;
  readonly responseDeserialize: (bytes: Buffer) => Response;
}

/** An `Rpc` with the additional codecs that a server needs. The decoders throw RaftKvError "invalidArgument". */
export interface ServedRpc<Request, Response> extends Rpc<Request, Response> {
  readonly requestDeserialize: (bytes: Buffer) => Request;
  readonly responseSerialize: (response: Response) => Buffer;
}
