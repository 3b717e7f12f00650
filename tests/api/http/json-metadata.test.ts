import { expect, test } from "bun:test";
import { metadataOfJsonRequest } from "../../../src/api/http/json-metadata.ts";
import { metadataFields } from "../../../src/net/grpc/metadata.ts";

test.each<[Record<string, string>, Record<string, string>]>([
  [{ authorization: "t", cookie: "c", token: "t" }, { authorization: "t" }],
  [
    { "grpc-metadata-token": "t", "grpc-metadata-hasleader": "true" },
    { token: "t", hasleader: "true" },
  ],
  [{ "grpc-metadata-authorization": "t" }, { authorization: "t" }],
  [{ host: "a:1" }, { "x-forwarded-host": "a:1" }],
  [{ host: "a:1", "x-forwarded-host": "b" }, { "x-forwarded-host": "b" }],
  [
    {
      "grpc-metadata-": "1",
      "grpc-metadata-te": "x",
      "grpc-metadata-connection": "close",
      "grpc-metadata-a|b": "1",
    },
    {},
  ],
  [
    {
      "grpc-metadata-grpc-timeout": "1n",
      "grpc-metadata-content-type": "text/html",
      "grpc-metadata-a": "\x01",
    },
    {},
  ],
])("the headers %j become the metadata %j", (headers, expected) => {
  const metadata = metadataOfJsonRequest({
    header: (name) => headers[name] ?? null,
    headerNames: () => Object.keys(headers),
  });
  expect(Object.fromEntries(metadataFields(metadata).map(({ name, value }) => [name, value]))).toEqual(
    expected,
  );
});
