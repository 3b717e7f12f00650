/** The gRPC interoperability cases that need no credentials and no compression, by their published names. */
import { expect } from "bun:test";
import { STATUS } from "../../../../src/net/grpc/status.ts";
import type { InteropEnd, OpenInteropCall } from "./interop-client.ts";
import type { Message } from "./interop-messages.ts";
import { INITIAL_KEY, TRAILING_KEY } from "./interop-service.ts";

const REQUEST_SIZES = [27182, 8, 1828, 45904];
const RESPONSE_SIZES = [31415, 9, 2653, 58979];

const payload = (size: number): NonNullable<Message["payload"]> => ({ body: new Uint8Array(size) });

/** Sends one request and returns the response, or null if the call fails. */
async function unary(
  open: OpenInteropCall,
  method: string,
  request: Message,
): Promise<readonly [Message | null, InteropEnd]> {
  const call = open(method);
  call.send(request);
  call.finish();
  return [await call.next(), await call.end()];
}

function expectSuccess({ status, message }: InteropEnd): void {
  expect([status, message]).toEqual([STATUS.ok, ""]);
}

export const CASES: Readonly<Record<string, (open: OpenInteropCall) => Promise<void>>> = {
  empty_unary: async (open) => {
    const [response, end] = await unary(open, "TestService.EmptyCall", {});
    expectSuccess(end);
    expect(response).toEqual({});
  },
  large_unary: async (open) => {
    const request = { response_size: 314_159, payload: payload(271_828) };
    const [response, end] = await unary(open, "TestService.UnaryCall", request);
    expectSuccess(end);
    expect(response?.payload?.body.length).toBe(314_159);
  },
  client_streaming: async (open) => {
    const call = open("TestService.StreamingInputCall");
    for (const size of REQUEST_SIZES) call.send({ payload: payload(size) });
    call.finish();
    expect((await call.next())?.aggregated_payload_size).toBe(74_922);
    expectSuccess(await call.end());
  },
  server_streaming: async (open) => {
    const call = open("TestService.StreamingOutputCall");
    call.send({ response_parameters: RESPONSE_SIZES.map((size) => ({ size })) });
    call.finish();
    for (const size of RESPONSE_SIZES) expect((await call.next())?.payload?.body.length).toBe(size);
    expectSuccess(await call.end());
  },
  ping_pong: async (open) => {
    const call = open("TestService.FullDuplexCall");
    for (const [i, size] of RESPONSE_SIZES.entries()) {
      call.send({ response_parameters: [{ size }], payload: payload(REQUEST_SIZES[i] ?? 0) });
      expect((await call.next())?.payload?.body.length).toBe(size);
    }
    call.finish();
    expectSuccess(await call.end());
  },
  empty_stream: async (open) => {
    const call = open("TestService.FullDuplexCall");
    call.finish();
    expect(await call.next()).toBeNull();
    expectSuccess(await call.end());
  },
  timeout_on_sleeping_server: async (open) => {
    const call = open("TestService.FullDuplexCall", { timeoutMs: 1 });
    call.send({ payload: payload(27_182) });
    expect((await call.end()).status).toBe(STATUS.deadlineExceeded);
  },
  cancel_after_begin: async (open) => {
    const call = open("TestService.StreamingInputCall");
    call.cancel();
    expect((await call.end()).status).toBe(STATUS.cancelled);
  },
  cancel_after_first_response: async (open) => {
    const call = open("TestService.FullDuplexCall");
    call.send({ response_parameters: [{ size: 31_415 }], payload: payload(27_182) });
    expect((await call.next())?.payload?.body.length).toBe(31_415);
    call.cancel();
    expect((await call.end()).status).toBe(STATUS.cancelled);
  },
  custom_metadata: async (open) => {
    const trailing = Buffer.from([0xab, 0xab, 0xab]);
    for (const method of ["TestService.UnaryCall", "TestService.FullDuplexCall"]) {
      const call = open(method, {
        metadata: [
          [INITIAL_KEY, "test_initial_metadata_value"],
          [TRAILING_KEY, trailing],
        ],
      });
      const isUnary = method === "TestService.UnaryCall";
      call.send(isUnary ? { response_size: 1 } : { response_parameters: [{ size: 1 }] });
      call.finish();
      expect((await call.next())?.payload?.body.length).toBe(1);
      const end = await call.end();
      expectSuccess(end);
      expect(call.header(INITIAL_KEY)).toBe("test_initial_metadata_value");
      expect(Buffer.from(end.trailer(TRAILING_KEY) ?? "").equals(trailing)).toBe(true);
    }
  },
  status_code_and_message: async (open) => {
    const status = { code: 2, message: "test status message" };
    for (const method of ["TestService.UnaryCall", "TestService.FullDuplexCall"]) {
      const [, end] = await unary(open, method, { response_status: status });
      expect([end.status, end.message]).toEqual([status.code, status.message]);
    }
  },
  special_status_message: async (open) => {
    const message = "\t\ntest with whitespace\r\nand Unicode BMP ☺ and non-BMP 😈\t\n";
    const [, end] = await unary(open, "TestService.UnaryCall", { response_status: { code: 2, message } });
    expect([end.status, end.message]).toEqual([2, message]);
  },
  unimplemented_method: async (open) => {
    const [, end] = await unary(open, "TestService.UnimplementedCall", {});
    expect(end.status).toBe(STATUS.unimplemented);
  },
  unimplemented_service: async (open) => {
    const [, end] = await unary(open, "UnimplementedService.UnimplementedCall", {});
    expect(end.status).toBe(STATUS.unimplemented);
  },
};
