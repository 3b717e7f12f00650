/** Converts the request and the answer of one call to their messages in raft.proto, and back. The decoders throw RaftKvError "invalidArgument". */
export interface RpcCodec<Request, Answer> {
  readonly encodeRequest: (request: Request) => Buffer;
  readonly decodeRequest: (bytes: Buffer) => Request;
  readonly encodeAnswer: (answer: Answer) => Buffer;
  readonly decodeAnswer: (bytes: Buffer) => Answer;
}
