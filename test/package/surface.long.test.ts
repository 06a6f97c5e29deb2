import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { previousRelease } from '../fixtures/release.js'
import { projectRoot } from '../fixtures/script.js'
import { unannounced } from './surface/announced.js'
import { mistakes, narrowings } from './surface/narrowings.js'
import { surface, surfaceFile } from './surface/write.js'

t.setTimeout(fileTimeoutMs)

const present = readFileSync(surfaceFile, 'utf8')

t.test('the stored API snapshot matches the source code', async (t) => {
  t.equal(await surface(), present, 'npm run surface writes it anew')
})

t.test('the changelog lists every breaking change since the previous release', async (t) => {
  const released = readFileSync(
    join(import.meta.dirname, 'surface', `${previousRelease.commit.slice(0, 7)}.txt`),
    'utf8',
  )
  const changelog = readFileSync(join(projectRoot, 'CHANGELOG.md'), 'utf8')
  t.strictSame(unannounced(narrowings(released, present), changelog), [])
})

t.test("a break is announced only by its full name, among the newest release's breaking changes", async (t) => {
  const breaks = ['a: Peer.send is gone', `commands: run.'--fast' is gone`, 'metrics: Metrics.calls_total is gone']
  const release = (text: string, other = ''): string =>
    `## 2\n\n### Breaking changes\n\n${text}\n\n### Fixes\n\n${other}\n`
  const all = '`Peer.send`, `--fast` and `calls_total`'
  t.strictSame(unannounced(breaks, release(all)), [])
  t.strictSame(unannounced(breaks, release('`Peer`, `send`, `run`, `Metrics` and --fast')), breaks)
  t.strictSame(unannounced(breaks, release('', all)), breaks, 'not in another subsection')
  t.strictSame(unannounced(breaks, `## 3\n\n${release(all)}`), breaks, 'nor for an earlier release')
})

t.test('the API snapshot declares every name that it refers to', async (t) => {
  t.strictSame(mistakes(present), [])
  t.match(mistakes(before.replace('interface Change', 'interface Changed')), [/Cannot find name 'Change'/])
})

const before = `declare module 'a' {
  import { EventEmitter } from 'node:events'
  class Peer extends EventEmitter<Events> {
    constructor(port: number, options?: Options)
    name: string
    get(key: string | number, deep?: unknown): string
    send(text: string, ms?: number): void // default ms 20
    on<E extends keyof Events>(name: E, listener: (...values: Events[E]) => void): this
    on(name: string, listener: () => void): this
    watch(watcher: (change: Change) => void, clock?: Clock): Change
  }
  interface Options {
    size?: number | string // default 1,024
    mode?: 'a' | 'b'
  }
  interface Change {
    readonly key: string
    readonly why: 'set' | 'deleted'
  }
  interface Clock {
    now(): number
  }
  interface Events {
    ready: []
    change: [change: Change]
  }
  type Unchecked = any
  type Result<T = unknown> = T[]
  const codes: readonly ["ERR_A", "ERR_B"]
  type Code = (typeof codes)[number]
  function wrap<T>(value: T, code?: Code): T[]
}
declare module 'commands' {
  interface run {
    1?: string
    '--fast'?: true
    '--level'?: 'low' | 'high' // default "low"
  }
}
declare module 'HTTP' {
  interface Routes {
    'GET /state/{key}'?: { key: string }
  }
}
declare module 'metrics' {
  interface Metrics {
    calls_total: { type: 'counter'; service: string }
  }
}
`

const narrower: readonly (readonly [name: string, from: string | RegExp, to: string, found: RegExp])[] = [
  ['a door that is gone', `module 'a'`, `module 'b'`, /a: Peer is gone/],
  ['a class that is gone', 'class Peer', 'class Host', /a: Peer is gone/],
  ['a class that is only a type', 'class Peer', 'interface Peer', /a: Peer is no class any more/],
  ['another base class', 'extends EventEmitter<Events> ', '', /a: Peer has another type/],
  ['a method that is gone', 'send(text', 'say(text', /a: Peer\.send is gone/],
  ['an overload that is gone', /on\(name: string.*/, '', /a: Peer\.on has another type/],
  ['an event that is gone', 'ready: []', '', /a: Events\.ready is gone/],
  ['an event with fewer arguments', '[change: Change]', '[]', /a: Events\.change takes another type/],
  ['an argument that must now be given', 'options?: Options', 'options: Options', /a: Peer\.constructor has another/],
  ['an argument of any type that must be given', 'deep?: unknown', 'deep: unknown', /a: Peer\.get has another type/],
  ['a further argument that must be given', 'port: number,', 'port: number, key: string,', /a: Peer\.constructor has/],
  ['an argument that takes less', 'string | number, deep', 'string, deep', /a: Peer\.get has another type/],
  ['a result with more types', 'deep?: unknown): string', 'deep?: unknown): string | undefined', /a: Peer\.get has/],
  ['a callback that is given less', '(change: Change) => void', '(change?: Change) => void', /a: Peer\.watch has/],
  ['a property that cannot be set', 'name: string', 'readonly name: string', /a: Peer\.name can no longer be set/],
  ['a default argument that differs', 'default ms 20', 'default ms 10', /a: Peer\.send had the default ms 20/],
  ['an option that is gone', /mode\?.*/, '', /a: Options\.mode is gone/],
  ['an option that must now be given', 'mode?:', 'mode:', /a: Options\.mode must now be given/],
  ['a new option that must be given', 'mode?:', 'key: string\n    mode?:', /a: Options\.key must now be given/],
  ['an option that takes less', 'number | string', 'number', /a: Options\.size takes another type/],
  ['an option with fewer choices', `'a' | 'b'`, `'a'`, /a: Options\.mode takes another type/],
  ['an option whose default differs', 'default 1,024', 'default 512', /a: Options\.size had the default 1,024/],
  ['an option without its default', ' // default 1,024', '', /a: Options\.size had the default 1,024, and has none/],
  ['an interface that users implement', 'now(): number', 'now(): number\n    wall(): number', /a: Clock\.wall/],
  ['data that is gone', 'readonly key: string', '', /a: Change\.key is gone/],
  ['data that may be missing', 'readonly key:', 'readonly key?:', /a: Change\.key may now be missing/],
  ['data of more types', 'readonly key: string', 'readonly key: string | number', /a: Change\.key has another type/],
  ['an error code that is gone', '"ERR_A", "ERR_B"', '"ERR_B"', /a: codes has another type/],
  ['a type parameter more', 'wrap<T>', 'wrap<T extends string>', /a: wrap has another type/],
  ['a type that was any', 'Unchecked = any', 'Unchecked = object', /a: Unchecked is not any now/],
  ['a type parameter whose default differs', 'T = unknown', 'T = string', /a: Result had the default type unknown/],
  [
    'a new type parameter whose default takes less',
    /Options \{\s*size\?: number \| string/,
    'Options<Size = number> { size?: Size',
    /a: Options\.size takes another type/,
  ],
  ['a command that is gone', 'interface run', 'interface walk', /commands: run is gone/],
  ['an argument of a command that must be given', '1?:', '1:', /commands: run\.1 must now be given/],
  ['a flag that is gone', `'--fast'?: true`, '', /commands: run\.'--fast' is gone/],
  ['a flag with fewer choices', `'low' | 'high'`, `'low'`, /commands: run\.'--level' takes another type/],
  ['a flag whose default differs', 'default "low"', 'default "high"', /commands: run\.'--level' had the default "low"/],
  ['a route that is gone', 'GET /state', 'GET /states', /HTTP: Routes\.'GET \/state\/\{key\}' is gone/],
  ['a route that needs more', '{ key: string }', '{ key: string; etag: string }', /HTTP: Routes\..* takes another/],
  ['a metric that is gone', 'calls_total', 'call_total', /metrics: Metrics\.calls_total is gone/],
  ['a metric of another type', `'counter'`, `'gauge'`, /metrics: Metrics\.calls_total has another type/],
  ['a metric without a label', '; service: string', '', /metrics: Metrics\.calls_total has another type/],
]

t.test('detects each kind of breaking change', async (t) => {
  for (const [name, from, to, found] of narrower) {
    const now = before.replace(from, to)
    t.not(now, before, name)
    t.match(narrowings(before, now).join('\n'), found, name)
  }
})

t.test('does not report additions as breaking changes', async (t) => {
  const additions: readonly (readonly [from: string | RegExp, to: string])[] = [
    ['options?: Options)', 'options?: Options | string, more?: number)'],
    ['deep?: unknown): string', 'deep?: unknown, more?: string): string'],
    ['key: string | number', 'name: string | number | symbol'],
    ['on(name: string', 'on(name: symbol, listener: () => void): this\n    on(name: string'],
    ['name: string', 'name: string\n    readonly id: string'],
    ['mode?:', 'more?: string\n    mode?:'],
    [`'a' | 'b'`, `'a' | 'b' | 'c'`],
    ['readonly key: string', 'readonly key: string\n    readonly value: unknown'],
    [`'set' | 'deleted'`, `'set' | 'deleted' | 'expired'`],
    ['ready: []', 'ready: [name: string]\n    end: []'],
    ['"ERR_A", "ERR_B"', '"ERR_A", "ERR_C", "ERR_B"'],
    [`'--fast'?: true`, `'--fast'?: true\n    '--slow'?: true`],
    [`'low' | 'high'`, `'low' | 'high' | 'higher'`],
    ['{ key: string }', `{ key: string; etag?: string }\n    'GET /more'?: {}`],
    ['service: string', 'service: string; outcome: string'],
  ]
  const now = additions.reduce((text, [from, to]) => {
    t.match(text, from)
    return text.replace(from, to)
  }, before)
  t.strictSame(narrowings(before, now), [])
})
