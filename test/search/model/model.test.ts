import t from 'tap'
import type { Fact, FactOf, PeerSnapshot } from '../facts.js'
import { SearchModel } from './model.js'
import { rules, type Rule } from './rules.js'
import { features, type Command, type Step } from '../plan.js'
import { run } from '../run.js'
import { applyBugSwitches } from '../switches.js'
import { plainWorld } from '../fixtures/world.js'

const world = plainWorld(features)

const one = { shape: 'record', size: 20, count: 1, heedsDrain: false } as const
const call = { op: 'call', ...one, takesMs: 0, fails: false, timeout: 1_000, idempotent: false, key: 'a' } as const
const say = { op: 'say', ...one, durationMS: 20_000, newcomers: true, buffer: false } as const
const settle = { op: 'settle' } as const
const start = (machine: number): Step => ({ op: 'start', machine, seeds: [0], profile: 0, listens: true })
const on = (machine: number, ...commands: Command[]): Step[] =>
  commands.flatMap((command) => [
    { op: 'run', machine, command },
    { op: 'wait', ms: 50 },
  ])
const set = (space: 'keys' | 'maps', key: string): Command => ({ op: 'set', space, key, ...one })
const setDefault: Command = { op: 'default', space: 'maps', key: 'd', ...one }

/**
 * Processes 1 to 4 run on machines 0 to 3. Then process 5 joins, 3 stops, and 4 is killed. Finally, 5 stops receiving
 * traffic.
 */
const steps: Step[] = [
  start(0),
  start(1),
  start(2),
  start(3),
  settle,
  ...on(1, { op: 'react', on: 'hear', command: { op: 'throw' } }),
  ...on(0, set('keys', 'a'), set('keys', 'b'), set('keys', 'c'), { op: 'delete', space: 'keys', key: 'c', count: 1 }),
  ...on(0, set('maps', 'a'), set('maps', 'b'), set('maps', 'b'), set('maps', 'c'), say, say, call, call),
  ...[0, 1].map((machine): Step => ({ op: 'run', machine, command: setDefault })),
  ...on(0, set('maps', 'd'), setDefault),
  ...on(0, { op: 'track', name: 'anna', count: 1 }, { op: 'add', amount: 3 }),
  settle,
  ...on(1, { op: 'delete', space: 'maps', key: 'c', count: 1 }),
  ...on(0, set('keys', 'b')),
  start(4),
  { op: 'ready' },
  ...on(2, set('keys', 'last')),
  { op: 'end', machine: 2, how: 'stop' },
  settle,
  { op: 'end', machine: 3, how: 'kill' },
  settle,
  { op: 'deafen', machine: 4 },
  ...on(0, set('keys', 'during'), set('maps', 'during'), { ...say, durationMS: 30_000 }),
  { op: 'wait', ms: 15_000 },
  { op: 'inspect' },
  settle,
  ...on(0, set('keys', 'polled')),
  { op: 'catchUp' },
  { op: 'wait', ms: 16_000 },
  { op: 'keepUp', limitMs: 0 },
  settle,
]

const right: Fact[] = []
const { unchecked } = applyBugSwitches({ world, steps })
await run({ world, steps }, { unchecked, trace: (fact) => right.push(fact) })
right.sort((a, b) => a.at - b.at)

type Plant = (facts: Fact[]) => Fact[]

function first<Kind extends Fact['is']>(facts: Fact[], is: Kind, fits = (_: FactOf<Kind>) => true): FactOf<Kind> {
  const found = facts.find((fact) => fact.is === is && fits(fact as FactOf<Kind>))
  if (found === undefined) throw new Error(`the run has no such fact: ${is}`)
  return found as FactOf<Kind>
}

/** Returns a function that injects a bug by replacing the first matching fact (a recorded action or observation). */
function edit<Kind extends Fact['is']>(
  is: Kind,
  replace: (fact: FactOf<Kind>) => object[],
  fits?: (fact: FactOf<Kind>) => boolean,
): Plant {
  return (facts) => {
    const fact = first(facts, is, fits)
    return facts.toSpliced(facts.indexOf(fact), 1, ...(replace(fact) as Fact[])).sort((a, b) => a.at - b.at)
  }
}

/**
 * Returns a function that injects a bug by changing the peer snapshots in all facts (recorded observations) of kind
 * `is`. Only process `by` is affected, or every process if `by` is undefined. The change starts at the `round`th
 * `settled` fact, or at the start of the run if `round` is 0.
 */
function views(
  is: Fact['is'],
  by: number | undefined,
  change: (view: PeerSnapshot) => Partial<PeerSnapshot>,
  round = 0,
): Plant {
  const from = right.filter((fact) => fact.is === 'settled')[round - 1]?.at ?? 0
  const fits = (fact: Fact) => fact.is === is && (by ?? fact.by) === fact.by && fact.at >= from
  return (facts) =>
    facts.map((fact) =>
      fits(fact) && 'view' in fact ? { ...fact, view: { ...fact.view, ...change(fact.view) } } : fact,
    )
}

const noKeysOf =
  (machine: number) =>
  ({ keys }: PeerSnapshot) => ({ keys: new Map(keys).set(`10.0.0.${machine}:9000`, new Map()) })
const written = (space: string, key: string) =>
  first(right, 'set', (fact) => fact.space === space && fact.key === key).id
const entry =
  (key: string, id: number) =>
  ({ maps }: PeerSnapshot) => ({ maps: new Map(maps).set(key, id) })
const later = (ms: number) => (fact: Fact) => [{ ...fact, at: fact.at + ms }]
const twice = (fact: Fact) => [fact, fact]
const beside = (other: object) => (fact: Fact) => [fact, { at: fact.at, by: fact.by, ...other }]
const sawKey = (key: string) => (fact: FactOf<'saw'>) => fact.space === 'keys' && fact.key === key
const isOwn = (fact: FactOf<'executed' | 'answered'>) => !first(right, 'called', ({ id }) => id === fact.id).isProbe
const lowerLimit = edit(
  'launched',
  (fact) => [{ ...fact, limits: { ...fact.limits, maxValueBytes: 16 } }],
  ({ by }) => by === 2,
)

const deafened = first(right, 'disturbed')
const dropsDeaf = ({ by, peer }: FactOf<'peer:stop'>) => by === 1 && peer === deafened.names[0]
const whileDeaf = (other: object) => edit('peer:stop', beside(other), dropsDeaf)

/**
 * Repeats the recorded poll of the peers' state just after the 15 s catch-up deadline. That deadline applies even if no
 * link has a bandwidth limit.
 */
const pollsAgain = (compared: Fact) => {
  const again = [...right.filter(({ is }) => is === 'polled'), compared]
  return [compared, ...again.flatMap(later(15_001))]
}

/** Makes process 2 discover no peers and receive no events. */
const unmet: Plant = (facts) => facts.filter(({ by, is }) => by !== 2 || (is !== 'peer:new' && is !== 'heard'))

/** Injects a handoff in which process 2 receives the writer ID that process 1 used for its counter increment of 3. */
const handOff = (share: number, isReleased: boolean): Plant =>
  edit('id:used', (used) => [
    used,
    ...(isReleased ? [{ ...used, is: 'id:released' }] : []),
    { ...used, by: 2, is: 'id:received', share },
  ])

const planted: Record<Rule, Plant[]> = {
  crash: [edit('said', beside({ is: 'error', message: 'no', isOwn: false }))],
  hang: [edit('said', beside({ is: 'held' }))],
  errors: [edit('error', () => []), edit('error', twice)],
  intact: [
    views('viewed', 2, () => ({ altered: [1] })),
    edit('saw', (fact) => [{ ...fact, id: written('keys', 'b') }], sawKey('a')),
    edit(
      'saw',
      (fact) => [{ ...fact, id: written('maps', 'b') }],
      ({ space }) => space === 'maps',
    ),
    edit('answered', (fact) => [{ ...fact, result: fact.id + 1 }]),
  ],
  rejection: [edit('said', beside({ is: 'peer:rejected', code: 'malformed', reason: 'malformed' }))],
  omission: [(facts) => views('viewed', 2, noKeysOf(0))(lowerLimit(facts))],
  refusal: [edit('said', beside({ is: 'refused', op: 'set', code: 'ERR_OVERLOAD', bytes: 9, keyBytes: 1 }))],
  members: [views('viewed', 2, () => ({ live: [] }))],
  falseDeath: [edit('said', beside({ is: 'peer:stop', peer: '10.0.0.1:9000', reason: 'failed' }))],
  leave: [
    edit(
      'peer:stop',
      (fact) => [{ ...fact, reason: 'failed' }],
      ({ by }) => by === 1,
    ),
  ],
  detection: [edit('peer:stop', later(1_000), ({ reason }) => reason === 'failed')],
  deafPeer: [
    views('inspected', 1, ({ live }) => ({ live: [...live, ...deafened.names] })),
    whileDeaf({ is: 'peer:start', peer: deafened.names[0] }),
  ],
  healthyMembers: [
    views('inspected', 1, () => ({ live: [] })),
    whileDeaf({ is: 'peer:stop', peer: '10.0.0.1:9000', reason: 'failed' }),
  ],
  healthyWrites: [
    views('inspected', 2, noKeysOf(0)),
    views('inspected', 2, () => ({ maps: new Map() })),
    edit('heard', later(15_500), ({ by, at }) => by === 2 && at > deafened.at),
  ],
  dialRate: [edit('said', beside({ is: 'dialled', address: '10.0.0.9:9000', count: 51, ms: 9_000 }))],
  catchUp: [(facts) => views('polled', 2, noKeysOf(0))(edit('compared', pollsAgain)(facts))],
  joinTime: [
    edit(
      'joined',
      () => [],
      ({ by }) => by === 5,
    ),
  ],
  joinedComplete: [edit('joined', (fact) => [{ ...fact, isComplete: false }])],
  joinDenied: [edit('listening', beside({ is: 'unjoined', code: 'ERR_DENIED' }))],
  joinTimeout: [edit('listening', beside({ is: 'unjoined', code: 'ERR_TIMEOUT' }))],
  discovery: [
    (facts) =>
      edit('started', (fact) => [
        { at: fact.at, by: 0, is: 'disturbed', how: 'dnsOutage', names: [] },
        { ...fact, looksUp: true },
      ])(facts).filter(({ is }) => is !== 'healed'),
  ],
  overloadedJoin: [(facts) => facts.filter(({ by, is }) => by !== 5 || is !== 'joined')],
  keysRefresh: [views('polled', 2, noKeysOf(0))],
  founding: [1, 5].map((number) =>
    edit(
      'joined',
      (fact) => [{ ...fact, isFounder: !fact.isFounder }],
      ({ by }) => by === number,
    ),
  ),
  patience: [edit('started', (fact) => [{ ...fact, seeds: ['10.0.0.9:9000'] }])],
  rejected: [
    (facts) =>
      edit('started', beside({ is: 'turned away' }))(facts).filter((fact) => fact.by !== 1 || fact.is !== 'peer:new'),
  ],
  donorKnows: [(facts) => facts.filter((fact) => fact.is !== 'peer:new' || fact.peer !== '10.0.0.4:9000')],
  lastStop: [
    (facts) =>
      edit('stopping', beside({ is: 'unshared' }))(facts).filter((fact) => fact.by !== 3 || !('space' in fact)),
  ],
  joinedKeys: [views('joined', 5, noKeysOf(0))],
  joinedHotKeys: [views('joined', 5, noKeysOf(0))],
  joinedShared: [{ maps: new Map() }, { presence: [] }, { counter: 0 }].map((part) => views('joined', 5, () => part)),
  ownKeys: [views('stopped', 3, noKeysOf(2))],
  keyOrder: [edit('saw', later(75), sawKey('a'))],
  keyReturns: [edit('saw', (fact) => [fact, ...later(500)(fact)], sawKey('c'))],
  keysAgree: [views('viewed', 2, noKeysOf(0))],
  lastKeys: [views('viewed', 2, noKeysOf(2)), edit('said', beside({ is: 'unconfirmed', message: 'no' }))],
  handlers: [
    edit('saw', () => [], sawKey('a')),
    edit(
      'saw',
      () => [],
      ({ space }) => space === 'maps',
    ),
  ],
  eventOnce: [edit('heard', twice)],
  eventOrder: [edit('heard', later(75))],
  eventArrives: [edit('heard', () => [])],
  eventCounted: [edit('heard', () => [])],
  olderSender: [unmet],
  eventEnds: [edit('said', (fact) => [{ ...fact, durationMs: 1_000 }])],
  concurrentJoin: [
    (facts) =>
      edit('said', (fact) => [{ ...fact, newcomers: false }])(facts).filter(
        ({ by, is }) => by !== 2 || is !== 'joined',
      ),
  ],
  callOnce: [
    edit('executed', twice),
    edit('answered', (fact) => [{ ...fact, is: 'failed', code: 'ERR_BUSY', maybeExecuted: false }], isOwn),
  ],
  callEnds: [edit('answered', () => []), edit('answered', later(2_000))],
  callSucceeds: [edit('answered', (fact) => [{ ...fact, is: 'failed', code: 'ERR_TIMEOUT', maybeExecuted: true }])],
  callKey: [edit('executed', (fact) => [{ ...fact, by: (fact.by % 4) + 1 }], isOwn)],
  callOrder: [edit('executed', later(75), isOwn)],
  callSurvives: [
    edit('answered', (fact) => [{ ...fact, is: 'failed', code: 'ERR_PEER_LOST', maybeExecuted: true }], isOwn),
  ],
  callFrees: [edit('rested', (fact) => [{ ...fact, held: { heldBytes: 1 } }])],
  pushRuns: [
    edit('called', (fact) => [fact, { ...fact, id: 1, kind: 'push' }, { ...fact, is: 'answered', id: 1, result: 1 }]),
  ],
  streamWhole: [[1, 2], [0]].map((places) => edit('called', beside({ is: 'streamed', id: 1, places, expected: 2 }))),
  sharedAgrees: [{ maps: new Map() }, { counter: 3 + 1e-12 }].map((part) => views('viewed', 2, () => part, 2)),
  sharedSurvives: [{ maps: new Map() }, { counter: 0 }].map((part) => views('viewed', undefined, () => part, 4)),
  oneHolder: [handOff(3, false)],
  latestShare: [handOff(0, true)],
  lastWrite: [views('viewed', undefined, entry('b', written('maps', 'b')), 2)],
  defaultSets: [
    edit('defaulted', (fact) => [{ ...fact, read: undefined }]),
    edit(
      'defaulted',
      (fact) => [{ ...fact, read: fact.id }],
      ({ over }) => over !== undefined,
    ),
  ],
  defaultLoses: [views('viewed', undefined, entry('d', written('maps', 'd')), 2)],
  sharedReturns: [views('viewed', undefined, entry('c', written('maps', 'c')), 4)],
  afterStop: [views('stopped', 3, () => ({ maps: new Map() })), views('stopped', 3, () => ({ counter: 0 }))],
  presence: [views('viewed', 2, () => ({ presence: [] })), edit('entered', twice)],
}

function broken(facts: readonly Fact[]): Rule[] {
  const model = new SearchModel(world, true)
  for (const fact of facts) model.onFact(fact)
  return model.findings.map(({ rule }) => rule)
}

t.test('the model accepts a correct run', async (t) => {
  t.strictSame(broken(right), [])
})

t.test('each rule detects the bugs that are injected into the recording of a correct run', async (t) => {
  t.strictSame(Object.keys(planted), Object.keys(rules))
  for (const [rule, plants] of Object.entries(planted)) {
    plants.forEach((plant, i) => t.ok(broken(plant(right)).includes(rule as Rule), `${rule} ${i + 1}`))
  }
})

t.test("a counter's writer ID may be reused after its owner releases it, but not after a crash", async (t) => {
  t.strictSame(broken(handOff(3, true)(right)), [])
  const { id } = first(right, 'id:used')
  const { at } = right.at(-1) as Fact
  const afterDeath: Fact[] = [
    { at, by: 1, is: 'killed', silently: false },
    { at, by: 2, is: 'id:received', id, share: 3 },
  ]
  t.strictSame(broken([...right, ...afterDeath]), ['oneHolder'])
})

t.test('the checks for a long-lasting network fault are skipped if another fault overlaps it', async (t) => {
  const stalled = whileDeaf({ is: 'stalled', ms: 1_000 })
  for (const rule of ['deafPeer', 'healthyMembers', 'healthyWrites'] as const) {
    for (const plant of planted[rule].slice(0, 1)) t.strictSame(broken(stalled(plant(right))), [], rule)
  }
})
