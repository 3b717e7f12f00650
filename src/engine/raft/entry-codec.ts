/**
 * Encodes entries as LogEntry messages (raft.proto), for the disk and for peers. A command's bytes are already a
 * LogEntry that lacks only the term. Encoding therefore just puts the term field in front of them.
 */
import { unreachable } from "../../base/assert.ts";
import { bytesTag, integerTag, MessageCursor } from "../../base/protobuf/message-cursor.ts";
import { encodeMessage, type MessageWriter } from "../../base/protobuf/message-writer.ts";
import { requireUnsignedInteger, invalidArgumentError } from "../../base/received.ts";
import { type Configuration, incarnationField } from "./configuration.ts";
import type { Entry, LogIndex, Member, Payload } from "./entry.ts";
import { sliceOrCopy } from "../../base/slice-or-copy.ts";

/** Protobuf field numbers. */
const TERM_FIELD = 1;
const KIND_FIELD = 16;
const MEMBERS_FIELD = 19;

/** The values of the field `kind` for entries without a command. */
const KIND_NOOP = 1;
const KIND_CONFIGURATION = 2;

const MEMBER_ID_FIELD = 1;
const MEMBER_ADDRESS_FIELD = 2;
const MEMBER_VOTER_FIELD = 3;
const MEMBER_INCARNATION_FIELD = 4;

/** Enough for the longest host name (253 characters) and a port, with room to spare. */
const MAX_ADDRESS_LENGTH = 300;

const ADDRESS_PATTERN = /^[\x21-\x7e]*$/;

export function writeEntry(writer: MessageWriter, { term, payload }: Entry): void {
  writer.writeBytes(encodePayloadFields(payload));
  writer.writeField(TERM_FIELD, term);
}

function encodePayloadFields(payload: Payload): Buffer {
  switch (payload.kind) {
    case "noop":
      return encodeMessage([[KIND_FIELD, KIND_NOOP]]);
    case "configuration":
      return encodeMessage([
        [KIND_FIELD, KIND_CONFIGURATION],
        ...payload.configuration.map((member) => [MEMBERS_FIELD, encodeMember(member)] as const),
      ]);
    case "command":
      return payload.command;
    default:
      return unreachable(payload);
  }
}

/**
 * Decodes the cursor's remaining bytes as the log entry at `index`. The entry's command is not validated, and may share
 * memory with the cursor's buffer. Throws RaftKvError "invalidArgument" if the entry is malformed.
 */
export function decodeEntry(index: LogIndex, cursor: MessageCursor): Entry {
  const { bytes, offset: start, end } = cursor;
  let term = 0;
  let kind = 0;
  let commandStart = start;
  let members: Member[] | null = null;
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    if (tag === integerTag(TERM_FIELD)) {
      const isFirst = cursor.offset === start + 1;
      term = cursor.readInteger();
      // The term shares one protobuf message with the command's fields. If the term comes first, as is normal, cut it
      // off. In any other position it stays in the command's bytes, where the command decoder ignores it.
      if (isFirst) commandStart = cursor.offset;
    } else if (tag === integerTag(KIND_FIELD)) kind = cursor.readInteger();
    else if (tag === bytesTag(MEMBERS_FIELD)) (members ??= []).push(decodeMember(cursor.readBytes()));
    else cursor.skip(tag & 7);
  }
  requireUnsignedInteger("entry term", term);
  if (kind === KIND_NOOP) return { index, term, payload: { kind: "noop" } };
  if (kind === KIND_CONFIGURATION) {
    return {
      index,
      term,
      payload: { kind: "configuration", configuration: validateConfiguration(members ?? []) },
    };
  }
  return { index, term, payload: { kind: "command", command: sliceOrCopy(bytes, commandStart, end) } };
}

function encodeMember({ id, address, voter, incarnation = 0 }: Member): Buffer {
  return encodeMessage([
    [MEMBER_ID_FIELD, id],
    [MEMBER_ADDRESS_FIELD, address],
    [MEMBER_VOTER_FIELD, voter ? 1 : 0],
    [MEMBER_INCARNATION_FIELD, incarnation],
  ]);
}

function decodeMember(bytes: Buffer): Member {
  let id = 0;
  let address = "";
  let voter = false;
  let incarnation = 0;
  const cursor = new MessageCursor(bytes);
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    if (tag === integerTag(MEMBER_ID_FIELD)) id = cursor.readInteger();
    else if (tag === bytesTag(MEMBER_ADDRESS_FIELD)) address = cursor.readText();
    else if (tag === integerTag(MEMBER_VOTER_FIELD)) voter = cursor.readInteger() !== 0;
    else if (tag === integerTag(MEMBER_INCARNATION_FIELD))
      incarnation = requireUnsignedInteger("incarnation", cursor.readInteger());
    else cursor.skip(tag & 7);
  }
  return { id, address, voter, ...incarnationField(incarnation) };
}

function validateConfiguration(configuration: Configuration): Configuration {
  if (!configuration.some(({ voter }) => voter)) throw invalidArgumentError("a configuration has no voters");
  for (const [position, { id, address }] of configuration.entries()) {
    requireUnsignedInteger("member id", id);
    const before = configuration[position - 1];
    if (before !== undefined && before.id >= id)
      throw invalidArgumentError("the ids in a configuration are not ascending");
    if (address.length > MAX_ADDRESS_LENGTH || !ADDRESS_PATTERN.test(address)) {
      throw invalidArgumentError(`member ${id} has an invalid address`);
    }
  }
  return configuration;
}
