/**
 * gRPC's server reflection, with which tools such as grpcurl work without .proto files. Its versions v1 and v1alpha have
 * the same messages: https://github.com/grpc/grpc-proto/blob/master/grpc/reflection/v1/reflection.proto
 */
import { FILE_DESCRIPTOR_SET_BASE64 } from "../../proto/descriptors.ts";
import { requireDefined } from "../base/assert.ts";
import { encodeMessage, type Field } from "../base/protobuf/message-writer.ts";
import { ProtoFields } from "../base/protobuf/proto-fields.ts";
import { frameMessage } from "../net/grpc/message.ts";
import { createStreamingMethod } from "../net/grpc/server/streaming-method.ts";
import type { FairScheduler } from "../net/grpc/server/turn-queue.ts";
import { STATUS } from "../net/grpc/status.ts";
import { METHODS, RPC } from "../net/methods.ts";
import { decodeWithinLimits } from "../net/requests/request-cursor.ts";
import { DEFAULT_REQUEST_LIMITS, type RequestLimits } from "../net/requests/request-limits.ts";
import type { ServedMethod } from "./calls/pipeline.ts";

/** The field numbers of ServerReflectionRequest and ServerReflectionResponse. */
const REQUEST = { host: 1, fileName: 3, symbol: 4, extension: 5, extendedType: 6, listServices: 7 } as const;
const RESPONSE = { host: 1, request: 2, files: 4, extensionNumbers: 5, services: 6, error: 7 } as const;

/** The field numbers in descriptor.proto. */
const NAME_FIELD = 1;
const PACKAGE_FIELD = 2;
const IMPORT_FIELD = 3;

type DescriptorKind = "file" | "message" | "enum" | "service" | "leaf";

/** For each kind of descriptor, the fields that hold the symbols within it. */
const CHILD_FIELDS: Readonly<Record<DescriptorKind, Readonly<Record<number, DescriptorKind>>>> = {
  file: { 4: "message", 5: "enum", 6: "service" },
  message: { 2: "leaf", 3: "message", 4: "enum", 8: "leaf" },
  enum: { 2: "leaf" },
  service: { 2: "leaf" },
  leaf: {},
};

/** A request holds one name. It needs no login, and its response repeats it. */
const REQUEST_LIMITS: RequestLimits = { ...DEFAULT_REQUEST_LIMITS, maxBytes: 4096 };

/** The services that are not listed, because users do not call them. */
const UNLISTED_SERVICES: ReadonlySet<string> = new Set(["Backup", "Standby", "ServerReflection"]);

type ProcessKind = "member" | "frontend";

interface FileIndex {
  readonly byName: ReadonlyMap<string, ProtoFields>;
  readonly bySymbol: ReadonlyMap<string, ProtoFields>;
}

/** Built on first use, because most processes never need it. */
let fileIndex: FileIndex | null = null;

export function reflectionService(at: ProcessKind, queue: FairScheduler): readonly ServedMethod[] {
  const method = createStreamingMethod(async (stream) => {
    for await (const bytes of stream) {
      const response = decodeWithinLimits(
        bytes,
        (cursor) => responseTo(new ProtoFields(cursor), at),
        REQUEST_LIMITS,
      );
      await stream.send(frameMessage(response));
    }
  }, queue);
  return [RPC.Reflection, RPC.AlphaReflection].map((service) => [service.ServerReflectionInfo.path, method]);
}

function responseTo(request: ProtoFields, at: ProcessKind): Buffer {
  return encodeMessage([
    [RESPONSE.host, request.byteStringField(REQUEST.host)],
    [RESPONSE.request, request.encoded],
    answerTo(request, at),
  ]);
}

function answerTo(request: ProtoFields, at: ProcessKind): Field {
  const has = (field: number): boolean => request.repeatedByteStringField(field).length > 0;
  if (has(REQUEST.listServices)) return serviceList(at);
  const { byName, bySymbol } = (fileIndex ??= indexFiles());
  if (has(REQUEST.fileName) || has(REQUEST.symbol)) {
    const file = has(REQUEST.fileName)
      ? byName.get(request.byteStringField(REQUEST.fileName))
      : bySymbol.get(request.byteStringField(REQUEST.symbol));
    return file === undefined
      ? errorField(STATUS.notFound, "no such file or symbol")
      : fileWithImports(file, byName);
  }
  if (has(REQUEST.extendedType)) {
    const type = request.byteStringField(REQUEST.extendedType);
    return bySymbol.has(type)
      ? [RESPONSE.extensionNumbers, encodeMessage([[NAME_FIELD, type]])]
      : errorField(STATUS.notFound, "no such type");
  }
  return has(REQUEST.extension)
    ? errorField(STATUS.notFound, "no such extension")
    : errorField(STATUS.invalidArgument, "the request asks for nothing");
}

function serviceList(at: ProcessKind): Field {
  const listed = [...METHODS.values()].filter(
    ({ service, frontend }) => !UNLISTED_SERVICES.has(service) && (at === "member" || frontend !== undefined),
  );
  const names = new Set(listed.map(({ path }) => path.slice(1, path.lastIndexOf("/"))));
  return [
    RESPONSE.services,
    encodeMessage([...names].map((name) => [1, encodeMessage([[NAME_FIELD, name]])])),
  ];
}

function fileWithImports(file: ProtoFields, byName: FileIndex["byName"]): Field {
  // The loop also visits the files that it adds.
  const files = new Set([file]);
  for (const each of files)
    for (const name of each.repeatedByteStringField(IMPORT_FIELD))
      files.add(requireDefined(byName.get(name), `proto/ has no ${name}`));
  return [RESPONSE.files, encodeMessage([...files].map(({ encoded }) => [1, encoded]))];
}

function errorField(status: number, message: string): Field {
  return [
    RESPONSE.error,
    encodeMessage([
      [1, status],
      [2, message],
    ]),
  ];
}

function indexFiles(): FileIndex {
  const files = new ProtoFields(Buffer.from(FILE_DESCRIPTOR_SET_BASE64, "base64")).repeatedMessageField(1);
  const bySymbol = new Map<string, ProtoFields>();
  for (const file of files)
    for (const symbol of symbolsWithin(file, "file", file.byteStringField(PACKAGE_FIELD)))
      bySymbol.set(symbol, file);
  return { byName: new Map(files.map((file) => [file.byteStringField(NAME_FIELD), file])), bySymbol };
}

function* symbolsWithin(descriptor: ProtoFields, kind: DescriptorKind, scope: string): Generator<string> {
  for (const [field, childKind] of Object.entries(CHILD_FIELDS[kind])) {
    for (const child of descriptor.repeatedMessageField(Number(field))) {
      const symbol = `${scope}.${child.byteStringField(NAME_FIELD)}`;
      yield symbol;
      // The values of an enum are in the scope of the enum itself.
      yield* symbolsWithin(child, childKind, childKind === "enum" ? scope : symbol);
    }
  }
}
