;; Shortens the input of a CRC-32C, 16 bytes at a time (crc32c.ts). After a change, run `make generate`.
(module
  (memory (export "memory") 1 1)

  ;; XORs each byte before $end, a positive multiple of 16, into the three later bytes at these distances. That keeps the
  ;; checksum if the bytes before $end then count as zeros.
  ;;
  ;; The reason is that Q = x^5275 + x^4508 + x^2751 + 1 is a multiple of the CRC polynomial. Each distance is 5275 minus
  ;; one of the other exponents, for example 767 = 5275 - 4508. That proves the rule for single bits. It holds for bytes
  ;; too, because Q^8 is also a multiple, and equals Q with each exponent multiplied by 8.
  (func (export "fold") (param $end i32)
    (local $at i32)
    (local $bytes v128)
    (loop $vectors
      (local.set $bytes (v128.load (local.get $at)))
      (v128.store offset=767 (local.get $at) (v128.xor (local.get $bytes) (v128.load offset=767 (local.get $at))))
      (v128.store offset=2524 (local.get $at) (v128.xor (local.get $bytes) (v128.load offset=2524 (local.get $at))))
      (v128.store offset=5275 (local.get $at) (v128.xor (local.get $bytes) (v128.load offset=5275 (local.get $at))))
      (local.set $at (i32.add (local.get $at) (i32.const 16)))
      (br_if $vectors (i32.lt_u (local.get $at) (local.get $end))))))
