/* The failover model: STORED and peek keep an HRS signable across a leader change.
 *
 * The old leader (lease holder), on g1, asks all guards to accept v1. It may be killed at any time, taking its guard
 * with it. The new leader, on the last guard, has been asked to sign v2, which is the same vote with a different
 * timestamp. Messages can arrive at any time, at any guard, any number of times.
 *
 * Safety does not depend on any of this, and is checked in quorum.pml. This model shows that a majority of the
 * surviving guards can always still sign one of the values, and that the new leader grants only a value that a
 * majority holds.
 *
 * The runner generates instance.pml, which defines the number of guards. Each BREAK_ flag removes one rule.
 */
#include "instance.pml"

#define BIT(i)		(1 << (i))
#define COUNT(set)	(((set) & 1) + ((set) >> 1 & 1) + ((set) >> 2 & 1) + ((set) >> 3 & 1) + ((set) >> 4 & 1))
#define QUORUM		(GUARDS / 2 + 1)
#define SPARE		(GUARDS - QUORUM)
#define EVERYBODY	(BIT(GUARDS) - 1)
#define OLD_OWN		BIT(0)
#define NEW_OWN		BIT(GUARDS - 1)
#define LIVING		(down -> EVERYBODY & ~OLD_OWN : EVERYBODY)
#define FREE(i)		(!((holders[V1] | holders[V2]) & BIT(i)))
#define V1		1
#define V2		2
#define OTHER(v)	(3 - (v))

mtype = { RESTING, PEEKING, ASKING, GRANTED };

byte holders[3];	/* the guards that hold each value; a guard accepts only one at this HRS */
byte deaf;		/* the guards that answered the new term's peek, and so ignore the old term */
bool down;		/* the old leader was killed, along with its guard */
bool asked[3];		/* the values ever requested: v1 by the old leader, v2 or v1 by the new one */
bool asked_again;	/* the new leader has also requested v1 */

mtype phase = RESTING;	/* the new leader's phase */
byte peeked, accepted, stored;	/* the guards that gave it each response */
byte value = V2;	/* the value that it is currently requesting */

/* The invariant: at least one value can still reach a majority of the surviving guards. */
#define NOT_STUCK	(COUNT(LIVING & ~holders[V2]) >= QUORUM || COUNT(LIVING & ~holders[V1]) >= QUORUM)

/* A request for v reaches guard i, as in decide(). `hear` determines whether the response is ACCEPTED or STORED. */
#ifdef BREAK_DEAF
#define LISTENS(i)	true
#else
#define LISTENS(i)	(!(deaf & BIT(i)))
#endif

inline reach(i, v, by_new)
{
	d_step {
		(LIVING & BIT(i)) && FREE(i) && ((by_new && (v == V1 -> asked_again : asked[V2])) ||
			(!by_new && v == V1 && asked[V1] && LISTENS(i))) ->
		printf("@ g%d accepts v%d\n", i + 1, v);
		holders[v] = holders[v] | BIT(i);
		assert(!down || NOT_STUCK)
	}
}

/* The new leader peeks at guard i. Implemented by GuardService.peek and MajorityQuorum._peek. */
inline peek(i)
{
	d_step {
		phase == PEEKING && (LIVING & BIT(i)) && !(peeked & BIT(i)) ->
		printf("@ the new leader peeks at g%d\n", i + 1);
		peeked = peeked | BIT(i);
		deaf = deaf | BIT(i);
		if
		:: holders[V1] & BIT(i) -> value = V1
		:: else
		fi
	}
}

inline ask()
{
	printf("@ the new leader asks all guards for v%d\n", value);
	phase = ASKING;
	accepted = 0;
	stored = 0;
	if
	:: value == V1 -> asked_again = true
	:: else -> asked[V2] = true
	fi
}

/* More than n - q guards hold the other value, so the current one can no longer win. */
#ifdef BREAK_PATIENCE
#define OTHER_WINS	(stored != 0 && value == V2)
#else
#define OTHER_WINS	(COUNT(stored) > SPARE)
#endif

/* Guard i's response to the current request; responses to earlier requests are not counted. A guard that holds a
 * value always gives the same response. Implemented by MajorityQuorum._handle_answer and _decide. */
inline hear(i)
{
	d_step {
		phase == ASKING && !FREE(i) && !((accepted | stored) & BIT(i)) ->
		if
		:: holders[value] & BIT(i) -> accepted = accepted | BIT(i)
		:: else -> stored = stored | BIT(i)
		fi;
		printf("@ the new leader receives a response from g%d\n", i + 1);
		if
		:: COUNT(accepted) >= QUORUM ->
			printf("@ v%d is granted\n", value);
			phase = GRANTED;
			assert(COUNT(holders[value]) >= QUORUM)
		:: COUNT(accepted) < QUORUM && OTHER_WINS ->
			value = OTHER(value);
			ask()
		:: else
		fi
	}
}

/* The lease: the old leader starts nothing once the new one leads. It queries its own guard in the same step as the
 * others, as in MajorityQuorum._ask_all. */
#ifdef BREAK_LEASE
#define LEADS		!down
#else
#define LEADS		(!down && phase == RESTING)
#endif

active proctype OldHolder()
{
end:	do
	:: d_step {
		LEADS && !asked[V1] ->
		printf("@ the old leader asks all guards for v1\n");
		asked[V1] = true;
		if
		:: FREE(0) && !(deaf & OLD_OWN) ->
			printf("@ g1 accepts v1\n");
			holders[V1] = holders[V1] | OLD_OWN
		:: else
		fi
	}
	:: d_step {
		!down ->
		printf("@ the old leader is killed, along with g1\n");
		down = true;
		assert(NOT_STUCK)
	}
	od
}

active proctype NewHolder()
{
	d_step { printf("@ the new leader takes over\n"); phase = PEEKING };
#ifndef BREAK_PEEK
end:	do
	EVERY_PEEK
	:: d_step { phase == PEEKING && COUNT(peeked) >= QUORUM && (peeked & NEW_OWN) -> ask() }; break
	od;
#else
	d_step { ask() };
#endif
end_asking:
	do
	EVERY_ANSWER
	od
}

active proctype Network()
{
end:	do
	EVERY_QUESTION
	od
}
