import { expect, test } from "bun:test";
import { metadataFields } from "../../src/net/grpc/metadata.ts";
import { type CallWithCallerInfo, NO_CREDENTIALS_AUTHENTICATOR } from "../../src/auth/identity.ts";

test.each(["a\nb", "a\rb", "a\0b"])(
  "a certificate with the name %j names no user, and its calls can be passed on",
  (name) => {
    const certificate = { keyUsage: [], toLegacyObject: () => ({ subject: { CN: name } }) };
    const call = { header: () => null, connection: { certificate } } as unknown as CallWithCallerInfo;
    expect(() =>
      metadataFields(NO_CREDENTIALS_AUTHENTICATOR.forwardingCredentialsOf(call)("127.0.0.1:1")),
    ).not.toThrow();
    expect(NO_CREDENTIALS_AUTHENTICATOR.identify(call, null)).toEqual({ kind: "anonymous" });
  },
);
