/* The safety model: two different values are never signed at the same height, round and step (HRS).
 *
 * Each process is one guard file. A lost or disabled file is a process that takes no further steps, although its
 * past messages remain. Anyone can use any message that was ever sent (an ACCEPTED or a report), at any time and any
 * number of times, so the sets below only grow. Leaders, change coordinators, Raft, leases, clocks, leader crashes
 * and message order therefore need no processes of their own: any number of them may do whatever those sets allow.
 * Requests are not modeled either, because any guard may be asked anything at any time.
 *
 * The runner generates instance.pml, which defines the number of files, HRS values and vote values, and the members
 * of each generation. Each BREAK_ flag removes one rule, and must produce a violation.
 */
#include "instance.pml"

#define BIT(i)			(1 << (i))
#define COUNT(set)		(((set) & 1) + ((set) >> 1 & 1) + ((set) >> 2 & 1) + ((set) >> 3 & 1) + \
				 ((set) >> 4 & 1) + ((set) >> 5 & 1) + ((set) >> 6 & 1))
#define MEMBER(f, k)		((MEMBERS(k) & BIT(f)) != 0)
#define MAJORITY(k, set)	(2 * COUNT((set) & MEMBERS(k)) > COUNT(MEMBERS(k)))

#define SEAL	0		/* a watermark that is blocked and holds no value */
#define LEVELS	(HRS + 1)	/* a watermark is either 0 (never signed) or an HRS */
#define ACK(k, h, v)	acks[((k) * HRS + (h) - 1) * VALUES + (v) - 1]
#define CLAIM(k, h)	claims[(k) * LEVELS + (h)]

#ifdef BREAK_GROWTH
#define FIRST(f)	(MEMBER(f, 0) -> 0 : 1)
#else
#define FIRST(f)	0
#endif

mtype = { UNBOUND, MOVED, SEALED, ARMED };

byte acks[GENERATIONS * HRS * VALUES];	/* the set of files that ACCEPTED value v at h in generation k */
byte claims[GENERATIONS * LEVELS];	/* the set of files that reported generation k with watermark h */
byte passed[GENERATIONS];		/* the set of levels that guards armed in k report for earlier generations */
byte released[LEVELS];			/* the values that have been signed */
byte spoken[LEVELS];			/* the values in use; by symmetry, v2 is used only after v1 */
byte losses = LOSSES;			/* how many more times a broken rule may lose a file */
byte each;				/* a loop counter, reset to 0 between steps */

/* ----------------------------------------------------------------------------------------------------- leaders */

/* A leader signs what a majority of one generation has ACCEPTED, counting each member once. Implemented by
 * MajorityQuorum._handle_answer and _decide. */
#ifdef BREAK_TWICE
#define ADD(k, h, v, f)		ACK(k, h, v) = ACK(k, h, v) + 1
#define ENOUGH(k, h, v)		(2 * ACK(k, h, v) > COUNT(MEMBERS(k)))
#else
#define ADD(k, h, v, f)		ACK(k, h, v) = ACK(k, h, v) | BIT(f)
#ifdef BREAK_SIGN_FIRST
#define ENOUGH(k, h, v)		(ACK(k, h, v) != 0)
#else
#define ENOUGH(k, h, v)		MAJORITY(k, ACK(k, h, v))
#endif
#endif

inline accepted(k, h, v, f)
{
	if
	:: released[h] & BIT(v)	/* already signed, so stop counting */
	:: else ->
		ADD(k, h, v, f);
		if
		:: ENOUGH(k, h, v) ->
			printf("@ v%d is signed at HRS %d: quorum reached in generation %d\n", v, h, k);
			released[h] = released[h] | BIT(v);
			for (each : 0 .. GENERATIONS - 1) {
				ACK(each, h, v) = 0
			}
			each = 0;
#ifdef WITNESS_SIGNED
			assert(k < GENERATIONS - 1);
#endif
			assert(COUNT(released[h]) == 1)
		:: else
		fi
	fi
}

/* --------------------------------------------------------------------------------------------------------- guards */

/* A guard that is armed in k is at or above an HRS beyond which no earlier generation has signed or will sign. If it
 * holds a value, it is strictly above that HRS, because a seal keeps no value. Compare watermark_after_install. */
#ifdef BREAK_LATE
#define BELOW_MINE	(hrs == 0 -> hrs : hrs - 1)
#else
#define BELOW_MINE	(bytes == SEAL -> hrs : hrs - 1)
#endif

/* The responses that a durable record gives to anyone who asks, any number of times. Implemented by
 * GuardService.accept and Guard.report. */
inline say()
{
	if
	:: phase == ARMED && bytes != SEAL ->
		accepted(generation, hrs, bytes, _pid);
#if defined(BREAK_OLDER) || defined(BREAK_GROWTH)
		if
		:: generation == 0 -> accepted(1, hrs, bytes, STANDS(_pid, 1))
		:: else
		fi
#endif
	:: else
	fi;
	if
	:: phase != UNBOUND && generation > 0 ->
		CLAIM(generation, hrs) = CLAIM(generation, hrs) | BIT(_pid);
		if
		:: phase == ARMED -> passed[generation] = passed[generation] | BIT(hrs) | BIT(BELOW_MINE)
		:: else
		fi
	:: else
	fi
}

/* A changed record goes to the page cache first, and the guard neither responds nor decides until it is on disk.
 * Without PAGE_CACHE, both happen in one step, since the guard is not observable in between. Implemented by
 * GuardFile.write. */
#ifdef PAGE_CACHE
#if defined(BREAK_PENDING) || defined(BREAK_LOG)
#define WRITTEN	dirty = true; say()
#else
#define WRITTEN	dirty = true
#endif
#define SETTLED	(!dirty || trusted)
#else
#define WRITTEN	say()
#define SETTLED	true
#endif

/* Accept a value at a higher HRS. The other responses change no state: STORED or CONFLICT for another value at the
 * same HRS, SEALED at a seal, and REGRESSION for a lower HRS. say() covers ACCEPTED for an identical value.
 * Implemented by decide() and Guard.accept. */
inline accept(h, v)
{
	d_step {
		SETTLED && phase == ARMED && hrs < h && (v == 1 || (spoken[h] & BIT(v - 1))) ->
		printf("@ g%d (generation %d) accepts v%d at HRS %d\n", _pid + 1, generation, v, h);
		hrs = h;
		bytes = v;
		spoken[h] = spoken[h] | BIT(v);
		WRITTEN
	}
}

/* A guard keeps any value that it holds above its seal, because no majority before k can have accepted it. Compare
 * watermark_after_install. */
#ifdef BREAK_STRICT
#define SEALED_BYTES	(hrs >= s -> bytes : SEAL)
#else
#define SEALED_BYTES	(hrs > s -> bytes : SEAL)
#endif

/* A guard moves once, from armed in the generation directly before k to unarmed in k, and reports its watermark. */
#ifdef BREAK_ONCE
#define MAY_MOVE(k)	((phase == ARMED && generation == PARENT(k)) || \
			 (phase == MOVED && PARENT(generation) == PARENT(k) && generation != k))
#else
#define MAY_MOVE(k)	(phase == ARMED && generation == PARENT(k))
#endif

inline move(k)
{
	d_step {
		SETTLED && MAY_MOVE(k) ->
		printf("@ g%d moves from generation %d to %d with watermark HRS %d\n",
			_pid + 1, generation, k, hrs);
		generation = k;
		phase = MOVED;
		WRITTEN
	}
}

/* A majority of the previous generation's members have reported for k. Any of their reports will do, however old,
 * and `s` is the highest of those used. */
#define UP_TO(k, s)	(CLAIM(k, 0) | ((s) > 0 -> CLAIM(k, 1) : 0) | ((s) > 1 -> CLAIM(k, 2) : 0) | \
			 ((s) > 2 -> CLAIM(k, 3) : 0))
#if defined(BREAK_MAJORITY)
#define SEEN(k, s)	((CLAIM(k, s) & MEMBERS(PARENT(k))) != 0)
#elif defined(BREAK_HALF)
#define SEEN(k, s)	((CLAIM(k, s) & MEMBERS(PARENT(k))) && \
			 2 * COUNT(UP_TO(k, s) & MEMBERS(PARENT(k))) >= COUNT(MEMBERS(PARENT(k))))
#else
#define SEEN(k, s)	((CLAIM(k, s) & MEMBERS(PARENT(k))) && MAJORITY(PARENT(k), UP_TO(k, s)))
#endif

/* Alternatively, some guard that was once armed in k reported `s`, in which case the others are no longer needed. */
#define SEALS(k, s)	(SEEN(k, s) || (passed[k] & BIT(s)))

/* The guards that may seal for k: a new empty file, one in any earlier generation (armed or not), and one that moved
 * to k or to a competing generation. A guard that is sealed for k but not yet armed may seal again at a higher HRS.
 * A guard in a later generation never may. Compare VotingGuard.install. */
#ifdef BREAK_FORWARD
#define MAY_JOIN(k)	(phase == UNBOUND || phase == MOVED || NUMBER(generation) < NUMBER(k))
#else
#define MAY_JOIN(k)	(phase == UNBOUND || NUMBER(generation) < NUMBER(k) || \
			 (phase == MOVED && NUMBER(generation) == NUMBER(k)))
#endif
#define HIGHER(k, s)	(phase == SEALED && generation == k && hrs < s)

/* Each WITNESS_ flag asserts that a required behavior never happens. Refuting it shows that the model is not
 * vacuous. */
#if defined(WITNESS_SIBLING)
#define WITNESSED(k, s)	assert(!(phase == MOVED && NUMBER(generation) == NUMBER(k) && generation != k))
#elif defined(WITNESS_BEHIND)
#define WITNESSED(k, s)	assert(!(phase == ARMED && NUMBER(generation) + 1 < NUMBER(k)))
#elif defined(WITNESS_OLD_CLAIM)
#define WITNESSED(k, s)	assert(!(s < HRS && released[HRS] && MAJORITY(PARENT(k), CLAIM(k, HRS))))
#else
#define WITNESSED(k, s)	skip
#endif

inline seal(k, s)
{
	d_step {
		SETTLED && MEMBER(_pid, k) && (MAY_JOIN(k) || HIGHER(k, s)) && SEALS(k, s) ->
		WITNESSED(k, s);
		generation = k;
		phase = SEALED;
		bytes = SEALED_BYTES;
#ifndef BREAK_SEAL
		hrs = (hrs > s -> hrs : s);
#endif
		printf("@ g%d is sealed for generation %d at HRS %d\n", _pid + 1, k, hrs);
		WRITTEN
	}
}

inline arm()
{
	d_step {
		SETTLED && phase == SEALED ->
		printf("@ g%d arms at generation %d\n", _pid + 1, generation);
		phase = ARMED;
		WRITTEN
	}
}

#ifdef BREAK_REPORT
/* Report a watermark for k before the guard has durably moved there. */
inline report(k)
{
	d_step {
		phase == ARMED && generation == PARENT(k) && !(CLAIM(k, hrs) & BIT(_pid)) ->
		printf("@ g%d reports HRS %d for generation %d without having moved\n", _pid + 1, hrs, k);
		CLAIM(k, hrs) = CLAIM(k, hrs) | BIT(_pid)
	}
}
#endif

#ifdef BREAK_STORED
/* STORED means that the guard holds a different version of the vote. Here it is miscounted as accepting the requested
 * one. */
inline stored(h, v)
{
	d_step {
		phase == ARMED && hrs == h && bytes != SEAL && bytes != v ->
		printf("@ g%d is asked for v%d at HRS %d and responds STORED v%d, which is counted as ACCEPTED\n",
			_pid + 1, v, h, bytes);
		accepted(generation, h, v, _pid)
	}
}
#endif

active [FILES] proctype Guard()
{
	/* The record as it appears in the page cache, which is all that the process can see. */
	byte generation = FIRST(_pid), hrs = 0, bytes = SEAL;
	mtype phase = (MEMBER(_pid, generation) -> ARMED : UNBOUND);
#ifdef PAGE_CACHE
	byte disk_generation = generation, disk_hrs = 0, disk_bytes = SEAL;
	mtype disk_phase = phase;
	bool dirty, trusted;
#endif
end:	do
	EVERY_ACCEPT
	EVERY_CHANGE
	:: arm()
#ifdef PAGE_CACHE
#ifndef BREAK_LOG
	/* The sync returns, or the process is killed and its next start rewrites and syncs the record. */
	:: d_step {
		dirty ->
		printf("@ g%d: the record is on disk\n", _pid + 1);
		disk_generation = generation; disk_phase = phase; disk_hrs = hrs; disk_bytes = bytes;
		dirty = false; trusted = false;
		say()
	}
#endif
	:: d_step {
		dirty ->
#ifdef BREAK_LOG
		printf("@ g%d: killed with its log only in memory; reverts to HRS %d\n", _pid + 1, disk_hrs);
#else
		printf("@ g%d: power failure; reverts to HRS %d\n", _pid + 1, disk_hrs);
#endif
		generation = disk_generation; phase = disk_phase; hrs = disk_hrs; bytes = disk_bytes;
		dirty = false; trusted = false
	}
#ifdef BREAK_PAGE_CACHE
	:: d_step {
		dirty && !trusted ->
		printf("@ g%d: killed; the next start trusts what it reads from the page cache\n", _pid + 1);
		trusted = true;
		say()
	}
#endif
#ifdef BREAK_EIO
	:: d_step {
		dirty && !trusted ->
		printf("@ g%d: the sync fails, and a retry finds clean pages and succeeds\n", _pid + 1);
		trusted = true;
		say()
	}
#endif
#endif
#ifdef BREAK_TWICE
	:: d_step {
		SETTLED && phase == ARMED && bytes != SEAL && !(released[hrs] & BIT(bytes)) ->
		printf("@ g%d: its ACCEPTED for v%d at HRS %d arrives a second time\n", _pid + 1, bytes, hrs);
		say()
	}
#endif
#ifdef BREAK_EMPTY
	:: d_step {
		losses > 0 && phase == ARMED ->
		printf("@ g%d: its file is lost, and a new empty one responds in its place\n", _pid + 1);
		losses--;
		hrs = 0; bytes = SEAL
	}
#endif
#ifdef BREAK_ALONE
	:: d_step {
		phase == UNBOUND && MEMBER(_pid, GENERATIONS - 1) && (CLAIM(1, 0) & BIT(0)) ->
		printf("@ g%d: replaces a lost guard that had left, and signs standalone above HRS 0\n", _pid + 1);
		generation = GENERATIONS - 1;
		phase = ARMED
	}
#endif
	EVERY_BREAK
	od
}
