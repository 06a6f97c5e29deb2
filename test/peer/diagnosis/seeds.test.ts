import t from 'tap'
import type { CheckDeps } from '../../../lib/peer/diagnosis/deps.js'
import { SeedCheck } from '../../../lib/peer/diagnosis/seeds.js'

/** Creates a `SeedCheck` for a peer named `self:1`, with the given seed addresses. */
function checkOf(
  addresses: string[],
  seedRejections: { notReadyReason?: string } = {},
  isWaitingForSeeds = false,
): SeedCheck {
  const seeds: CheckDeps['seeds'] = {
    result: undefined,
    functionError: undefined,
    lookupErrorOf: () => undefined,
    addresses: () => addresses,
    addressesOf: (seed) => [seed],
    listsPeer: (name) => addresses.includes(name),
    isOwn: (address, name) => address === name,
  }
  return new SeedCheck({
    view: { name: 'self:1', isJoined: () => false, isWaitingForSeeds },
    problems: { counts: {}, active: [], logInfo() {}, report() {} },
    seedRejections: Object.assign(seedRejections, { active: [] }),
    seeds,
  } as unknown as CheckDeps)
}

t.test('the seed warning appears after 10 s and gives the latest rejection reason', async (t) => {
  const check = checkOf(['seed:1'])
  check.onDialFailed('seed:1', 'refused')
  check.check(9_000)
  t.equal(check.warning(), undefined)
  check.onRejected('seed:1', 'not a peer')
  check.onDialFailed('seed:1', 'unreachable')
  check.check(1_000)
  t.equal(check.warning()?.detail, 'seed:1 (not a peer)')
})

t.test('there is no seed warning if the peer has found another peer, even after that peer fails', async (t) => {
  const check = checkOf(['seed:1'])
  check.onPeerStart('seed:1')
  check.onPeerStop('seed:1', 'failed')
  check.check(10_000)
  t.equal(check.warning(), undefined)
})

t.test('the seed warning lists the first 16 addresses and gives the number of remaining ones', async (t) => {
  const check = checkOf(Array.from({ length: 18 }, (_, i) => `seed:${i + 1}`))
  check.check(10_000)
  t.match(check.warning()?.detail, /, seed:16 \(no response\) and 2 more$/)
})

const obstacle = 'the seed seed:1 refuses this peer (no network key in common)'

t.test('a peer warns when a seed rejects it, even if it is a seed itself or has found another peer', async (t) => {
  const [listed, paired] = [
    checkOf(['self:1', 'seed:1'], { notReadyReason: obstacle }),
    checkOf(['seed:1'], { notReadyReason: obstacle }),
  ]
  paired.onPeerStart('other:1')
  for (const check of [listed, paired]) {
    check.check(9_000)
    t.equal(check.warning(), undefined)
    check.check(1_000)
    t.match(check.warning(), { cause: 'self:1 is not ready', detail: obstacle })
  }
})

t.test('a peer that starts with a stale seed list warns again when the current seeds reject it', async (t) => {
  const seeds = ['gone:1']
  const refusals: { notReadyReason?: string } = {}
  const check = checkOf(seeds, refusals)
  check.onFounded(seeds)
  check.check(10_000)
  t.match(check.warning(), { subject: 'seeds' })
  seeds.splice(0, 1, 'self:1', 'seed:1')
  refusals.notReadyReason = obstacle
  check.check(10_000)
  t.match(check.warning(), { subject: 'rejected', detail: obstacle })
})

t.test('a founder that is in its own seed list does not warn when another seed rejects it later', async (t) => {
  const check = checkOf(['self:1', 'seed:1'], { notReadyReason: obstacle })
  check.onFounded(['seed:1'])
  check.check(10_000)
  t.equal(check.warning(), undefined)
})

t.test('a seed warns if it may not found a cluster', async (t) => {
  const check = checkOf(['self:1', 'seed:1'], {}, true)
  check.check(10_000)
  t.equal(check.warning()?.detail, 'seed:1 (no response)')
})
