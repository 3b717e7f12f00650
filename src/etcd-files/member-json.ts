/** Parses the JSON in which etcd stores a member's attributes in its database, its WAL and its snapshots. */
import { parseJsonOrNull } from "../base/json-bytes.ts";
import type { ByteString } from "../base/byte-string.ts";
import type { MemberAttributes } from "../engine/kv/cluster-info.ts";
import { lazyZodSchema, zod } from "../base/shapes/lazy-shape.ts";

const memberJsonSchema = lazyZodSchema((z) =>
  z.object({
    peerURLs: z.array(z.string()).nullish(),
    clientURLs: z.array(z.string()).nullish(),
    name: z.string().default(""),
    isLearner: z.boolean().default(false),
  }),
);

/** Parses etcd's JSON for a member. Returns null if it is invalid. */
export function parseMember(json: string): MemberAttributes | null {
  const member = memberJsonSchema().safeParse(parseJsonOrNull(json)).data;
  if (member === undefined) return null;
  return {
    name: toUtf8ByteString(member.name),
    peerUrls: member.peerURLs?.map(toUtf8ByteString) ?? [],
    clientUrls: member.clientURLs?.map(toUtf8ByteString) ?? [],
    isLearner: member.isLearner,
  };
}

/** Returns whether the context of an AddNode entry marks it as the promotion of a learner. */
export function isPromotion(json: string): boolean {
  return zod()
    .object({ isPromote: zod().literal(true) })
    .safeParse(parseJsonOrNull(json)).success;
}

function toUtf8ByteString(text: string): ByteString {
  return Buffer.from(text).toString("latin1");
}
