/* ipsec-mb for perf/benches/crypto/main.rs: reads a line "DIRECTION CIPHER SIZE SAS BURSTS" from standard input, answers with a line of
 * nanoseconds, one figure a burst of 64 packets. AES-GCM is called directly, one packet after the other; ChaCha20-Poly1305 and
 * AES-CBC with HMAC go burst by burst, by the calls that are fastest here. DIRECTION is "encrypt", "decrypt", "version", or "bound",
 * which answers with what the processor takes for one round of AES and for one carry-less product of 512 bits, in picoseconds; without
 * VAES for such vectors that is two of 256 bits, or four of 128. With HOLDFAST_WITHOUT_VAES set the library takes its
 * code for AVX2 without VAES, whose AES has one block in an instruction. */
#include <immintrin.h>
#include <intel-ipsec-mb.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

enum { BURST = 64, SAS_MAX = 1024, ROOM = 147 * 64, HEAD = 128 + 50, AAD = 8, TAG = 16, IV = 16, ICV_MAX = 32 };

static struct gcm_key_data *keys;
static uint8_t *images, *rooms;
static IMB_MGR *manager;

static uint64_t now_ns(void)
{
        struct timespec t;
        clock_gettime(CLOCK_MONOTONIC, &t);
        return t.tv_sec * 1000000000ull + t.tv_nsec;
}

#define CALL(bits, direction, ...)                                                                                     \
        do {                                                                                                           \
                if (bits == 128)                                                                                       \
                        IMB_AES128_GCM_##direction(manager, __VA_ARGS__);                                              \
                else if (bits == 192)                                                                                  \
                        IMB_AES192_GCM_##direction(manager, __VA_ARGS__);                                              \
                else                                                                                                   \
                        IMB_AES256_GCM_##direction(manager, __VA_ARGS__);                                              \
        } while (0)

static void run(int seal, int bits, uint8_t *data, uint64_t size, const struct gcm_key_data *key, uint8_t *tag)
{
        struct gcm_context_data context;
        static const uint8_t iv[12] = {1, 2, 3}, aad[AAD] = {4, 5, 6};
        if (seal)
                CALL(bits, ENC, key, &context, data, data, size, iv, aad, AAD, tag, TAG);
        else
                CALL(bits, DEC, key, &context, data, data, size, iv, aad, AAD, tag, TAG);
}

static void setup(int bits)
{
        for (int i = 0; i < SAS_MAX; i++) {
                uint8_t key[32];
                memset(key, i, sizeof key);
                key[0] = i >> 8;
                CALL(bits, PRE, key, &keys[i]);
        }
}

static int measure(int seal, int bits, uint64_t size, int sas, int bursts)
{
        for (int i = 0; i < SAS_MAX && !seal; i++) {
                uint8_t *image = images + (uint64_t)i * ROOM;
                memset(image, 0x5a, size);
                run(1, bits, image, size, &keys[i % sas], image + size);
        }
        for (int burst = 0; burst < bursts; burst++) {
                uint64_t good = 0;
                for (int i = 0; i < BURST; i++) {
                        int at = (burst * BURST + i) % sas;
                        memcpy(rooms + (uint64_t)i * ROOM + HEAD, images + (uint64_t)at * ROOM, size + TAG);
                }
                uint64_t start = now_ns();
                for (int i = 0; i < BURST; i++) {
                        uint8_t *data = rooms + (uint64_t)i * ROOM + HEAD;
                        const struct gcm_key_data *key = &keys[(burst * BURST + i) % sas];
                        if (seal) {
                                run(1, bits, data, size, key, data + size);
                        } else {
                                uint8_t tag[TAG];
                                run(0, bits, data, size, key, tag);
                                good += memcmp(tag, data + size, TAG) == 0;
                        }
                }
                printf("%llu ", (unsigned long long)(now_ns() - start));
                if (!seal && good != BURST)
                        return 1;
        }
        printf("\n");
        return 0;
}

/* What has no direct calls. */
struct cipher {
        const char *name;
        int key_len;
        IMB_HASH_ALG hash;
        int icv_len;
};
static const struct cipher ciphers[] = {
        {"chacha20-poly1305", 32, IMB_AUTH_CHACHA20_POLY1305, 16},
        {"aes-128-cbc-sha1", 16, IMB_AUTH_HMAC_SHA_1, 12},
        {"aes-256-cbc-sha256", 32, IMB_AUTH_HMAC_SHA_256, 16},
        {"aes-256-cbc-sha384", 32, IMB_AUTH_HMAC_SHA_384, 24},
        {"aes-256-cbc-sha512", 32, IMB_AUTH_HMAC_SHA_512, 32},
};

/* The expanded keys of an SA. */
struct sa {
        _Alignas(64) uint32_t encrypt[60], decrypt[60];
        _Alignas(64) uint8_t inner[64], outer[64];
};
static struct sa *sas_of_bursts;

static void hash_block(IMB_HASH_ALG hash, const uint8_t *key, int key_len, uint8_t pad, uint8_t *state)
{
        uint8_t block[128];
        memset(block, pad, sizeof block);
        for (int i = 0; i < key_len; i++)
                block[i] ^= key[i];
        if (hash == IMB_AUTH_HMAC_SHA_1)
                IMB_SHA1_ONE_BLOCK(manager, block, state);
        else if (hash == IMB_AUTH_HMAC_SHA_256)
                IMB_SHA256_ONE_BLOCK(manager, block, state);
        else if (hash == IMB_AUTH_HMAC_SHA_384)
                IMB_SHA384_ONE_BLOCK(manager, block, state);
        else
                IMB_SHA512_ONE_BLOCK(manager, block, state);
}

static void expand_keys(const struct cipher *cipher)
{
        for (int i = 0; i < SAS_MAX; i++) {
                struct sa *sa = &sas_of_bursts[i];
                uint8_t key[64];
                memset(key, i, sizeof key);
                key[0] = i >> 8;
                if (cipher->hash == IMB_AUTH_CHACHA20_POLY1305) {
                        memcpy(sa->encrypt, key, 32);
                        continue;
                }
                if (cipher->key_len == 16)
                        IMB_AES_KEYEXP_128(manager, key, sa->encrypt, sa->decrypt);
                else
                        IMB_AES_KEYEXP_256(manager, key, sa->encrypt, sa->decrypt);
                /* The key is as long as what the hash gives: all of it with SHA-1, else twice the ICV. */
                int len = cipher->hash == IMB_AUTH_HMAC_SHA_1 ? 20 : 2 * cipher->icv_len;
                hash_block(cipher->hash, key, len, 0x36, sa->inner);
                hash_block(cipher->hash, key, len, 0x5c, sa->outer);
        }
}

/* A packet is SPI and number, IV, data and ICV. */
static void describe(IMB_JOB *job, const struct cipher *cipher, int seal, const struct sa *sa, uint8_t *packet, uint64_t size,
                     uint8_t *icv)
{
        job->enc_keys = sa->encrypt;
        job->dec_keys = sa->decrypt;
        job->key_len_in_bytes = cipher->key_len;
        job->src = packet;
        job->dst = packet + AAD + IV;
        job->cipher_start_src_offset_in_bytes = AAD + IV;
        job->msg_len_to_cipher_in_bytes = size;
        job->iv = packet + AAD;
        job->auth_tag_output = icv;
        job->auth_tag_output_len_in_bytes = cipher->icv_len;
        job->hash_alg = cipher->hash;
        job->cipher_direction = seal ? IMB_DIR_ENCRYPT : IMB_DIR_DECRYPT;
        job->chain_order = seal ? IMB_ORDER_CIPHER_HASH : IMB_ORDER_HASH_CIPHER;
        if (cipher->hash == IMB_AUTH_CHACHA20_POLY1305) {
                job->cipher_mode = IMB_CIPHER_CHACHA20_POLY1305;
                job->iv_len_in_bytes = 12;
                job->hash_start_src_offset_in_bytes = AAD + IV;
                job->msg_len_to_hash_in_bytes = size;
                job->u.CHACHA20_POLY1305.aad = packet;
                job->u.CHACHA20_POLY1305.aad_len_in_bytes = AAD;
        } else {
                job->cipher_mode = IMB_CIPHER_CBC;
                job->iv_len_in_bytes = IV;
                job->hash_start_src_offset_in_bytes = 0;
                job->msg_len_to_hash_in_bytes = AAD + IV + size;
                job->u.HMAC._hashed_auth_key_xor_ipad = sa->inner;
                job->u.HMAC._hashed_auth_key_xor_opad = sa->outer;
        }
}

static const struct sa *sa_of(int burst, int i, int sas)
{
        return &sas_of_bursts[(burst * BURST + i) % sas];
}

/* Seals or opens what is in the rooms. Descriptions are made beforehand where the library takes one's own; then nothing is left
 * in its lanes either. */
static uint64_t run_burst(const struct cipher *cipher, int seal, uint64_t size, int burst, int sas, uint8_t (*icvs)[ICV_MAX])
{
        static IMB_JOB jobs[BURST];
        IMB_JOB *next[BURST];
        int is_chacha = cipher->hash == IMB_AUTH_CHACHA20_POLY1305, done;
        for (int i = 0; i < BURST && !is_chacha; i++) {
                uint8_t *packet = rooms + (uint64_t)i * ROOM + HEAD;
                describe(&jobs[i], cipher, seal, sa_of(burst, i, sas), packet, size, seal ? packet + AAD + IV + size : icvs[i]);
        }
#if IMB_VERSION_NUM >= IMB_VERSION(1, 4, 0)
        /* Since 1.4, a burst's jobs must name their cipher suite, which an application looks up once for each SA. */
        if (is_chacha) {
                describe(&jobs[0], cipher, seal, sa_of(burst, 0, sas), rooms + HEAD, size, icvs[0]);
                imb_set_session(manager, &jobs[0]);
        }
#endif
        uint64_t start = now_ns();
        if (is_chacha) {
                done = IMB_GET_NEXT_BURST(manager, BURST, next);
                for (int i = 0; i < done; i++) {
                        uint8_t *packet = rooms + (uint64_t)i * ROOM + HEAD;
                        uint8_t *icv = seal ? packet + AAD + IV + size : icvs[i];
                        describe(next[i], cipher, seal, sa_of(burst, i, sas), packet, size, icv);
#if IMB_VERSION_NUM >= IMB_VERSION(1, 4, 0)
                        memcpy(next[i]->suite_id, jobs[0].suite_id, sizeof jobs[0].suite_id);
#endif
                }
                done = IMB_SUBMIT_BURST_NOCHECK(manager, done, next);
        } else if (seal) {
                IMB_SUBMIT_CIPHER_BURST_NOCHECK(manager, jobs, BURST, IMB_CIPHER_CBC, IMB_DIR_ENCRYPT, cipher->key_len);
                done = IMB_SUBMIT_HASH_BURST_NOCHECK(manager, jobs, BURST, cipher->hash);
        } else {
                IMB_SUBMIT_HASH_BURST_NOCHECK(manager, jobs, BURST, cipher->hash);
                done = IMB_SUBMIT_CIPHER_BURST_NOCHECK(manager, jobs, BURST, IMB_CIPHER_CBC, IMB_DIR_DECRYPT,
                                                       cipher->key_len);
        }
        for (int i = 0; i < BURST && !seal; i++)
                done -= memcmp(icvs[i], rooms + (uint64_t)i * ROOM + HEAD + AAD + IV + size, cipher->icv_len) != 0;
        uint64_t took = now_ns() - start;
        return done == BURST ? took : 0;
}

static int measure_bursts(const struct cipher *cipher, int seal, uint64_t size, int sas, int bursts)
{
        static uint8_t icvs[BURST][ICV_MAX];
        uint64_t len = AAD + IV + size + cipher->icv_len;
        for (int burst = 0; burst < SAS_MAX / BURST; burst++) {
                for (int i = 0; i < BURST; i++)
                        memset(rooms + (uint64_t)i * ROOM + HEAD, 0x5a, len);
                if (!seal && !run_burst(cipher, 1, size, burst, sas, icvs))
                        return 1;
                for (int i = 0; i < BURST; i++)
                        memcpy(images + (uint64_t)(burst * BURST + i) * ROOM, rooms + (uint64_t)i * ROOM + HEAD, len);
        }
        for (int burst = 0; burst < bursts; burst++) {
                for (int i = 0; i < BURST; i++) {
                        int at = (burst * BURST + i) % sas;
                        memcpy(rooms + (uint64_t)i * ROOM + HEAD, images + (uint64_t)at * ROOM, len);
                }
                uint64_t took = run_burst(cipher, seal, size, burst, sas, icvs);
                if (!took)
                        return 1;
                printf("%llu ", (unsigned long long)took);
        }
        printf("\n");
        return 0;
}

/* AES-GCM's length of key, or 0. */
static int gcm_bits(const char *name)
{
        int bits;
        return sscanf(name, "aes-%d-gcm", &bits) == 1 && strstr(name, "gcm") ? bits : 0;
}

static int measure_any(const char *name, int seal, uint64_t size, int sas, int bursts)
{
        static const struct cipher *expanded;
        static int bits_set_up;
        int bits = gcm_bits(name);
        if (bits) {
                if (bits != bits_set_up)
                        setup(bits);
                bits_set_up = bits;
                return measure(seal, bits, size, sas, bursts);
        }
        for (unsigned i = 0; i < sizeof ciphers / sizeof *ciphers; i++) {
                if (strcmp(ciphers[i].name, name) != 0)
                        continue;
                if (expanded != &ciphers[i])
                        expand_keys(&ciphers[i]);
                expanded = &ciphers[i];
                /* CBC takes whole blocks. */
                return measure_bursts(expanded, seal, strstr(name, "cbc") ? (size + 15) / 16 * 16 : size, sas, bursts);
        }
        return 1;
}

#define TURNS 200000
/* Picoseconds of one turn, the least of some. */
#define LEAST(body)                                                                                                    \
        ({                                                                                                             \
                uint64_t least = UINT64_MAX;                                                                           \
                for (int trial = 0; trial < 7; trial++) {                                                              \
                        uint64_t start = now_ns();                                                                     \
                        for (int turn = 0; turn < TURNS; turn++) {                                                     \
                                body;                                                                                  \
                        }                                                                                              \
                        uint64_t took = now_ns() - start;                                                              \
                        least = took < least ? took : least;                                                           \
                }                                                                                                      \
                least * 1000 / TURNS;                                                                                  \
        })

#define AES(v, r) "vaesenc %%" v "15, %%" v #r ", %%" v #r "\n"
#define MUL(v, r) "vpclmulqdq $0x10, %%" v "15, %%" v #r ", %%" v #r "\n"
#define EIGHT(op, v) op(v, 0) op(v, 1) op(v, 2) op(v, 3) op(v, 4) op(v, 5) op(v, 6) op(v, 7)
#define CLOBBERED "xmm0", "xmm1", "xmm2", "xmm3", "xmm4", "xmm5", "xmm6", "xmm7"

/* In the widest vectors that the processor has both instructions for: AVX-512 alone does not bring them. */
static void bound(void)
{
        uint64_t aes, mul;
        int vectors = __builtin_cpu_supports("vaes") && __builtin_cpu_supports("vpclmulqdq");
        if (vectors && __builtin_cpu_supports("avx512f")) {
                aes = LEAST(__asm__ volatile(EIGHT(AES, "zmm")::: CLOBBERED));
                mul = LEAST(__asm__ volatile(EIGHT(MUL, "zmm")::: CLOBBERED));
        } else if (vectors) {
                aes = 2 * LEAST(__asm__ volatile(EIGHT(AES, "ymm")::: CLOBBERED));
                mul = 2 * LEAST(__asm__ volatile(EIGHT(MUL, "ymm")::: CLOBBERED));
        } else {
                aes = 4 * LEAST(__asm__ volatile(EIGHT(AES, "xmm")::: CLOBBERED));
                mul = 4 * LEAST(__asm__ volatile(EIGHT(MUL, "xmm")::: CLOBBERED));
        }
        printf("%llu %llu\n", (unsigned long long)aes / 8, (unsigned long long)mul / 8);
}

int main(void)
{
        char direction[16], name[32];
        int sas, bursts;
        unsigned long size;

        manager = alloc_mb_mgr(0);
        if (!manager)
                return 1;
        IMB_ARCH arch;
        if (getenv("HOLDFAST_WITHOUT_VAES")) {
                /* Newer versions use VAES in their AVX2 code, but only together with GFNI. */
                manager->flags |= IMB_FLAG_GFNI_OFF;
                init_mb_mgr_avx2(manager);
        } else
                init_mb_mgr_auto(manager, &arch);
        keys = aligned_alloc(64, sizeof *keys * SAS_MAX);
        sas_of_bursts = aligned_alloc(64, sizeof *sas_of_bursts * SAS_MAX);
        images = calloc(SAS_MAX, ROOM);
        rooms = aligned_alloc(64, BURST * ROOM);
        if (!keys || !sas_of_bursts || !images || !rooms)
                return 1;
        memset(rooms, 0, BURST * ROOM);
        while (scanf("%15s %31s %lu %d %d", direction, name, &size, &sas, &bursts) == 5) {
                if (strcmp(direction, "bound") == 0) {
                        bound();
                } else if (strcmp(direction, "version") == 0) {
                        puts(imb_get_version_str());
                } else {
                        if (sas < 1 || sas > SAS_MAX || size + HEAD + AAD + IV + 15 + ICV_MAX > ROOM)
                                return 1;
                        if (measure_any(name, strcmp(direction, "encrypt") == 0, size, sas, bursts))
                                return 1;
                }
                fflush(stdout);
        }
        return 0;
}
