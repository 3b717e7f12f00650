"""The gRPC interoperability cases with grpcio, as a client and as a server.

python interop.py client PORT    runs every case against a server, and prints a line for each
python interop.py server         serves grpc.testing.TestService, and prints its port
"""

from __future__ import annotations

import os
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent import futures
from pathlib import Path
from typing import Any

import grpc

sys.path.insert(0, str(Path(__file__).parent))
messages, services = grpc.protos_and_services("interop.proto")

INITIAL_KEY = "x-grpc-test-echo-initial"
TRAILING_KEY = "x-grpc-test-echo-trailing-bin"
METADATA = ((INITIAL_KEY, "test_initial_metadata_value"), (TRAILING_KEY, b"\xab\xab\xab"))
REQUEST_SIZES = (27182, 8, 1828, 45904)
RESPONSE_SIZES = (31415, 9, 2653, 58979)
TIMEOUT_S = 20


def payload(size: int) -> Any:
    return messages.Payload(body=bytes(size))


def output_request(*sizes: int, **fields: Any) -> Any:
    parameters = [messages.ResponseParameters(size=size) for size in sizes]
    return messages.StreamingOutputCallRequest(response_parameters=parameters, **fields)


def expect(actual: object, expected: object) -> None:
    if actual != expected:
        raise AssertionError(f"{actual!r} instead of {expected!r}")


def expect_status(call: Callable[[], object], code: grpc.StatusCode, details: str | None = None) -> None:
    try:
        call()
    except grpc.RpcError as error:
        expect(error.code(), code)
        if details is not None:
            expect(error.details(), details)
    else:
        raise AssertionError("the call succeeded")


def empty_unary(stub: Any) -> None:
    expect(stub.EmptyCall(messages.Empty(), timeout=TIMEOUT_S), messages.Empty())


def large_unary(stub: Any) -> None:
    request = messages.SimpleRequest(response_size=314159, payload=payload(271828))
    expect(len(stub.UnaryCall(request, timeout=TIMEOUT_S).payload.body), 314159)


def client_streaming(stub: Any) -> None:
    requests = (messages.StreamingInputCallRequest(payload=payload(size)) for size in REQUEST_SIZES)
    expect(stub.StreamingInputCall(requests, timeout=TIMEOUT_S).aggregated_payload_size, 74922)


def server_streaming(stub: Any) -> None:
    responses = stub.StreamingOutputCall(output_request(*RESPONSE_SIZES), timeout=TIMEOUT_S)
    expect([len(response.payload.body) for response in responses], list(RESPONSE_SIZES))


def ping_pong(stub: Any) -> None:
    answered = threading.Semaphore(1)

    def requests() -> Iterator[Any]:
        for request_size, response_size in zip(REQUEST_SIZES, RESPONSE_SIZES, strict=True):
            answered.acquire()
            yield output_request(response_size, payload=payload(request_size))

    sizes = []
    for response in stub.FullDuplexCall(requests(), timeout=TIMEOUT_S):
        sizes.append(len(response.payload.body))
        answered.release()
    expect(sizes, list(RESPONSE_SIZES))


def empty_stream(stub: Any) -> None:
    expect(list(stub.FullDuplexCall(iter(()), timeout=TIMEOUT_S)), [])


def timeout_on_sleeping_server(stub: Any) -> None:
    silence = threading.Event()
    call = stub.FullDuplexCall(iter(silence.wait, True), timeout=0.001)
    expect_status(lambda: list(call), grpc.StatusCode.DEADLINE_EXCEEDED)
    silence.set()


def cancel_after_begin(stub: Any) -> None:
    silence = threading.Event()
    call = stub.StreamingInputCall.future(iter(silence.wait, True))
    call.cancel()
    expect(call.cancelled(), True)
    silence.set()


def cancel_after_first_response(stub: Any) -> None:
    silence = threading.Event()

    def requests() -> Iterator[Any]:
        yield output_request(31415, payload=payload(27182))
        silence.wait()

    call = stub.FullDuplexCall(requests(), timeout=TIMEOUT_S)
    expect(len(next(call).payload.body), 31415)
    call.cancel()
    expect_status(lambda: list(call), grpc.StatusCode.CANCELLED)
    silence.set()


def custom_metadata(stub: Any) -> None:
    request = messages.SimpleRequest(response_size=1)
    _, unary = stub.UnaryCall.with_call(request, metadata=METADATA, timeout=TIMEOUT_S)
    stream = stub.FullDuplexCall(iter([output_request(1)]), metadata=METADATA, timeout=TIMEOUT_S)
    expect(len(list(stream)), 1)
    for call in (unary, stream):
        expect(dict(call.initial_metadata())[INITIAL_KEY], METADATA[0][1])
        expect(dict(call.trailing_metadata())[TRAILING_KEY], METADATA[1][1])


def status_code_and_message(stub: Any) -> None:
    status = messages.EchoStatus(code=2, message="test status message")
    unary = messages.SimpleRequest(response_status=status)
    stream = output_request(response_status=status)
    for call in (
        lambda: stub.UnaryCall(unary, timeout=TIMEOUT_S),
        lambda: list(stub.FullDuplexCall(iter([stream]), timeout=TIMEOUT_S)),
    ):
        expect_status(call, grpc.StatusCode.UNKNOWN, status.message)


def special_status_message(stub: Any) -> None:
    message = "\t\ntest with whitespace\r\nand Unicode BMP ☺ and non-BMP 😈\t\n"
    status = messages.EchoStatus(code=2, message=message)
    request = messages.SimpleRequest(response_status=status)
    expect_status(lambda: stub.UnaryCall(request, timeout=TIMEOUT_S), grpc.StatusCode.UNKNOWN, message)


def unimplemented_method(stub: Any) -> None:
    expect_status(lambda: stub.UnimplementedCall(messages.Empty(), timeout=TIMEOUT_S), grpc.StatusCode.UNIMPLEMENTED)


CASES: tuple[Callable[[Any], None], ...] = (
    empty_unary,
    large_unary,
    client_streaming,
    server_streaming,
    ping_pong,
    empty_stream,
    timeout_on_sleeping_server,
    cancel_after_begin,
    cancel_after_first_response,
    custom_metadata,
    status_code_and_message,
    special_status_message,
    unimplemented_method,
)


def run_client(port: str) -> int:
    failures = 0
    with grpc.insecure_channel(f"127.0.0.1:{port}") as channel:
        stub = services.TestServiceStub(channel)
        for case in CASES:
            try:
                case(stub)
                print("ok", case.__name__, flush=True)
            except (AssertionError, grpc.RpcError) as error:
                failures += 1
                print("FAILED", case.__name__, error, flush=True)
    return failures


class TestService(services.TestServiceServicer):
    """UnimplementedCall is inherited."""

    def EmptyCall(self, request: Any, context: Any) -> Any:
        return messages.Empty()

    def UnaryCall(self, request: Any, context: Any) -> Any:
        echo_metadata(context)
        fail_as_asked(request, context)
        return messages.SimpleResponse(payload=payload(request.response_size))

    def StreamingOutputCall(self, request: Any, context: Any) -> Iterator[Any]:
        return self.FullDuplexCall(iter([request]), context)

    def StreamingInputCall(self, requests: Iterator[Any], context: Any) -> Any:
        size = sum(len(request.payload.body) for request in requests)
        return messages.StreamingInputCallResponse(aggregated_payload_size=size)

    def FullDuplexCall(self, requests: Iterator[Any], context: Any) -> Iterator[Any]:
        echo_metadata(context)
        for request in requests:
            fail_as_asked(request, context)
            for parameters in request.response_parameters:
                yield messages.StreamingOutputCallResponse(payload=payload(parameters.size))

    def HalfDuplexCall(self, requests: Iterator[Any], context: Any) -> Iterator[Any]:
        return self.FullDuplexCall(iter(list(requests)), context)


def echo_metadata(context: Any) -> None:
    received = dict(context.invocation_metadata())
    if INITIAL_KEY in received:
        context.send_initial_metadata([(INITIAL_KEY, received[INITIAL_KEY])])
    if TRAILING_KEY in received:
        context.set_trailing_metadata([(TRAILING_KEY, received[TRAILING_KEY])])


def fail_as_asked(request: Any, context: Any) -> None:
    status = request.response_status
    if status.code != 0:
        code = next(code for code in grpc.StatusCode if code.value[0] == status.code)
        context.abort(code, status.message)


def run_server() -> None:
    server = grpc.server(futures.ThreadPoolExecutor(max_workers=10))
    services.add_TestServiceServicer_to_server(TestService(), server)
    print(server.add_insecure_port("127.0.0.1:0"), flush=True)
    server.start()
    # Until the program that started this one closes the pipe.
    sys.stdin.read()
    os._exit(0)


if __name__ == "__main__":
    if sys.argv[1] == "server":
        run_server()
    sys.exit(run_client(sys.argv[2]))
