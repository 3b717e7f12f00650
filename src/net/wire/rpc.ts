/** The descriptor of a method, which every client takes. The fields have the names that grpc-js gives them. */
export interface Rpc<Request, Response> {
  /** The gRPC path: "/package.Service/Method". */
  readonly path: string;
  readonly requestSerialize: (request: Request) => Buffer;
  readonly responseDeserialize: (bytes: Buffer) => Response;
}

/** A descriptor that also has the codecs of a server. The decoders throw RaftKvError "invalidArgument". */
export interface ServedRpc<Request, Response> extends Rpc<Request, Response> {
  readonly requestDeserialize: (bytes: Buffer) => Request;
  readonly responseSerialize: (response: Response) => Buffer;
}
