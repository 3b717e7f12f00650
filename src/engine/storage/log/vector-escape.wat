;; Escapes and unescapes the bytes of a log record, 16 at a time. After a change, run `make generate`.
(module
  (memory (export "memory") 1 1)

  ;; Copies the bytes between $from and $end, rounded up to whole vectors, to $to. Returns where the copy ends.
  ;; Each byte 0xfe, 0xff or 0 becomes two bytes: 0xfe, and the byte XOR 0x20.
  (func (export "escape") (param $from i32) (param $end i32) (param $to i32) (result i32)
    (local $mask i32)
    (local $n i32)
    (loop $vectors
      (v128.store (local.get $to) (v128.load (local.get $from)))
      ;; The mask has a bit for each byte to escape. Adding 2 makes exactly those bytes less than 3.
      (local.set $mask
        (i8x16.bitmask
          (i8x16.lt_u
            (i8x16.add (v128.load (local.get $from)) (v128.const i8x16 2 2 2 2 2 2 2 2 2 2 2 2 2 2 2 2))
            (v128.const i8x16 3 3 3 3 3 3 3 3 3 3 3 3 3 3 3 3))))
      (if (local.get $mask)
        (then
          (loop $bits
            (local.set $n (i32.ctz (local.get $mask)))
            ;; to[n] = 0xfe
            (i32.store8 (i32.add (local.get $to) (local.get $n)) (i32.const 0xfe))
            ;; The rest of the vector moves one byte further.
            (local.set $to (i32.add (local.get $to) (i32.const 1)))
            (v128.store
              (i32.add (local.get $to) (local.get $n))
              (v128.load (i32.add (local.get $from) (local.get $n))))
            ;; to[n] = from[n] ^ 0x20
            (i32.store8
              (i32.add (local.get $to) (local.get $n))
              (i32.xor (i32.load8_u (i32.add (local.get $from) (local.get $n))) (i32.const 0x20)))
            ;; Clears the lowest bit.
            (local.set $mask (i32.and (i32.add (local.get $mask) (i32.const -1)) (local.get $mask)))
            (br_if $bits (local.get $mask)))))
      (local.set $from (i32.add (local.get $from) (i32.const 16)))
      (local.set $to (i32.add (local.get $to) (i32.const 16)))
      (br_if $vectors (i32.lt_u (local.get $from) (local.get $end))))
    (local.get $to))

  ;; Reverses "escape" for the bytes between $from and $end. No 0xfe may be the last of them, or among the 16 after them.
  ;; Returns where the copy ends.
  (func (export "unescape") (param $from i32) (param $end i32) (param $to i32) (result i32)
    (local $n i32)
    (loop $vectors
      (v128.store (local.get $to) (v128.load (local.get $from)))
      ;; The number of bytes before the first 0xfe; 16 if the vector has none.
      (local.set $n
        (i32.ctz
          (i32.or
            (i8x16.bitmask (i8x16.eq (v128.load (local.get $from)) (i8x16.splat (i32.const 0xfe))))
            (i32.const 0x10000))))
      (local.set $from (i32.add (local.get $from) (local.get $n)))
      (local.set $to (i32.add (local.get $to) (local.get $n)))
      (if (i32.lt_u (local.get $n) (i32.const 16))
        (then
          ;; to[0] = from[1] ^ 0x20
          (i32.store8 (local.get $to) (i32.xor (i32.load8_u offset=1 (local.get $from)) (i32.const 0x20)))
          (local.set $from (i32.add (local.get $from) (i32.const 2)))
          (local.set $to (i32.add (local.get $to) (i32.const 1)))))
      (br_if $vectors (i32.lt_u (local.get $from) (local.get $end))))
    ;; The last vector may reach beyond $end.
    (i32.sub (local.get $to) (i32.sub (local.get $from) (local.get $end)))))
