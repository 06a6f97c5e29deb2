import { createHash, randomUUID } from 'node:crypto'
import { readdirSync, readFileSync } from 'node:fs'
import { mkdir, readFile, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { compileFunction } from 'node:vm'
import { crc32, deflateSync } from 'node:zlib'
import t, { type Test } from 'tap'
import { decode, encode, shrink } from '../examples/thumbnails/png.js'
import { defineEntity, Entities } from '../lib/entities/index.js'
import { Telepathine } from '../lib/index.js'
import { Dispatcher } from '../lib/work/index.js'
import { Cluster, counter, keysOf } from './entities/fixtures/cluster.js'
import { GuideRunner } from './fixtures/guide-runner.js'
import type { RunningCommand } from './fixtures/guide-runner.js'
import { RawClient } from './fixtures/raw-client.js'
import { freePorts, Script, scriptFile, entryPointUrl, projectRoot } from './fixtures/script.js'
import { until } from './fixtures/until.js'

/** The lines that each example must print, in any order. */
const examples: Record<string, RegExp[]> = {
  p2p: [
    /on set: {5}(\S+) set somekey = somevalue/,
    /knows: {6}(\S+) set somekey = somevalue/,
    /reads somevalue, keys somekey,somekey2/,
    /on expired: somekey2 of (\S+)/,
  ],
  events: [/a received order:new = .*tea/, /a received order:paid = .*320/, /b received reply = thank you from/],
  believe: [
    /b before: undefined/,
    /b believes \S+ that x = y/,
    /b after: y/,
    /a is gone, b says x = y and c says x = y/,
  ],
  wan: [/a knows that 127\.0\.0\.1:\d+ set x = from the LAN/, /b knows that 203\.0\.113\.7:\d+ set x = from the WAN/],
  large: [/size:100, 100 bytes/, /size:150101, 150101 bytes/, /size:1000000, 1000000 bytes/, /ERR_TOO_LARGE/],
  darknet: [
    /a turned away 127\.0\.0\.1:\d+: no network key in common/,
    /a turned away 127\.0\.0\.1:\d+: unencrypted connection/,
    /wrong key: no network key in common/,
    /b sees 1 and reads the treasure is under the third stone/,
    /^wrong key sees 0 and reads undefined/,
    /^no key sees 0 and reads undefined/,
    /a sees 1 and reads undefined where no key is/,
    /b, by the new key, reads it is under the fourth/,
  ],
  files: [/b wrote \S+\.ts, \d+ bytes/, /there it says hello$/, /here it says hello yourself/, /gone on both sides/],
}

t.jobs = 2

t.test('every example is covered by a test', async (t) => {
  const scripts = readdirSync(join(projectRoot, 'simulation/examples')).map((file) => file.replace(/\.ts$/, ''))
  t.strictSame(scripts.sort(), Object.keys(examples).sort())
  t.strictSame(readdirSync(join(projectRoot, 'examples')).sort(), [
    'cache.js',
    'chat.js',
    'collapse-counters.js', // See test/cluster/collapse-counters.long.test.ts.
    'counter.js',
    'cron.js',
    'editor.js', // See test/cluster/editor.long.test.ts.
    'flexible', // Tested in test/package/redis, which installs its dependency.
    'nest', // See test/cluster/nest.long.test.ts.
    'notes',
    'online.js',
    'ratelimit.js',
    'rooms',
    'thumbnails',
    'topics.js',
    'workers.js',
    'zones.js',
  ])
})

for (const [name, expected] of Object.entries(examples)) {
  t.test(`the ${name} example prints its result and exits`, async (t) => {
    const script = new Script(t, `simulation/examples/${name}.ts`)
    t.equal(await script.ended, 0)
    t.match(
      script.stderr,
      name === 'darknet' ? /^.*its last writes reached no peer.*\n(\(ERR_STOPPED.*\n|\(Use .*\n)*$/ : /^$/,
    )
    for (const line of expected)
      t.ok(
        script.lines.some((printed) => line.test(printed)),
        `${line} in\n${script.stdout}`,
      )
    t.notMatch(script.stdout, /should not/)
  })
}

/** Returns an example from the original project's README, with only its import and ports changed. */
async function original(name: string, ports: number): Promise<{ code: string; first: number }> {
  const first = await freePorts(ports)
  const code = readFileSync(join(projectRoot, `test/fixtures/seed/${name}.js`), 'utf8')
    .replace(/.*\brequire\(.*\n/, '')
    .replaceAll(/\b90(\d\d)\b/g, (_, offset: string) => String(first + Number(offset)))
  return { code: `import { Telepathine as T } from '${entryPointUrl('telepathine')}'\n${code}`, first }
}

t.test('the shared memory example of the original README runs unchanged', async (t) => {
  const { code, first } = await original('p2p', 8)
  const script = new Script(t, await scriptFile(t, code))
  const writer = `127.0.0.1:${first + 1}`
  // Only four peers connect to the writer. Each peer uses the next port as its seed, and the chain ends at a port that
  // nothing listens on.
  const wanted = [2, 3, 4, 5]
    .map((i) => `127.0.0.1:${first + i}`)
    .flatMap((peer) => [
      `${peer} knows via on('set'.. that peer ${writer} set somekey=somevalue`,
      `${peer} knows via know('somekey'.. that peer ${writer} set somekey=somevalue`,
      `${peer} knows via know('*'.. that peer ${writer} set somekey=somevalue`,
      `${peer} knows via know('*'.. that peer ${writer} set somekey2=somevalue`,
    ])
  await script.prints((lines) => wanted.every((line) => lines.includes(line)))
  for (const line of wanted) t.ok(script.lines.includes(line), `${line}\nin\n${script.stdout}${script.stderr}`)
  t.equal(new Set(script.lines).size, script.lines.length, 'each once')
})

t.test('the event bus example of the original README runs unchanged', async (t) => {
  const { code, first } = await original('events', 2)
  const script = new Script(t, await scriptFile(t, code))
  const wanted = [
    `a received eventname= eventdata from 127.0.0.1:${first + 1}`,
    `a received  eventname = eventdata from 127.0.0.1:${first + 1}`,
    `b received reply= undefined  from  127.0.0.1:${first}`,
  ]
  await script.prints((lines) => wanted.every((line) => lines.includes(line)))
  t.strictSame([...script.lines].sort(), [...wanted].sort(), script.stderr)
})

t.test('the chat example delivers a message to current members and to those who join later', async (t) => {
  const newcomer = await GuideRunner.create(t)
  await newcomer.bring('examples')
  const port = await freePorts(1)
  const enter = (name: string): RunningCommand => newcomer.start(`node examples/chat.js ${name} :${port}`)
  const anna = enter('Anna')
  t.ok(await anna.says((text) => text.includes(`you are Anna, at 127.0.0.1:${port}`)), anna.output)
  const ben = enter('Ben')
  t.ok(await ben.says((text) => text.includes('* Anna is here')), ben.output)
  t.ok(await anna.says((text) => text.includes('* Ben is here')), anna.output)
  anna.child.stdin?.write('hello\n')
  t.ok(await ben.says((text) => text.includes('Anna: hello')), ben.output)
  const carl = enter('Carl')
  t.ok(await carl.says((text) => text.includes('Anna: hello')), carl.output)
  anna.child.stdin?.write(`${'x'.repeat(9_000_000)}\nred\x1b[31m\n`)
  t.ok(await anna.says((text) => text.includes('not sent')), 'a line over the limit is reported')
  t.ok(await ben.says((text) => text.includes('Anna: red [31m')), 'control characters do not reach the terminal')
  t.equal(await newcomer.start(`echo bye | node examples/chat.js Dora :${port}`).ended, 0)
  t.ok(await ben.says((text) => text.includes('Dora: bye')), 'a line from a pipe arrives')
  ben.child.stdin?.end()
  t.equal(await ben.ended, 0)
  t.ok(await anna.says((text) => text.includes('* Ben is gone')), anna.output)
  t.notMatch(anna.output, 'Anna: hello')
})

t.test('the counter example shows the same total on every peer, and loses no clicks', async (t) => {
  const newcomer = await GuideRunner.create(t)
  await newcomer.bring('examples')
  const port = await freePorts(2)
  const open = async (...args: string[]): Promise<{ running: RunningCommand; page: string }> => {
    const running = newcomer.start(`node examples/counter.js ${args.join(' ')}`)
    t.ok(await running.says((text) => text.includes('the page is at')), running.output)
    return { running, page: /http:\S+/.exec(running.output)?.[0] ?? '' }
  }
  const first = await open(String(port))
  const second = await open(String(port + 1), `:${port}`)
  const click = async (page: string): Promise<number> => (await fetch(`${page}click`, { method: 'POST' })).status
  t.match(await (await fetch(first.page)).text(), '<button')
  for (const page of [first.page, first.page, second.page]) t.equal(await click(page), 204)
  for (const { page } of [first, second]) t.ok(await shows(page, 3), `${page} shows 3`)
  first.running.child.kill('SIGKILL')
  await first.running.ended
  t.equal(await click(second.page), 204)
  t.ok(await shows(second.page, 4), 'what the dead one had counted still counts')
  const again = await open(String(port), `:${port + 1}`)
  t.ok(await shows(again.page, 4), 'and it has not forgotten its own')
  await mkdir(join(newcomer.folder, `counter-${port}.json.new`))
  t.equal(await click(again.page), 503, 'a click that cannot be stored is rejected')
  t.ok(await shows(again.page, 4), 'and not counted')
})

/** Resolves to true once the page's live stream shows the given number. */
async function shows(page: string, wanted: number): Promise<boolean> {
  const response = await fetch(`${page}live`)
  let text = ''
  for await (const chunk of response.body ?? []) {
    text += Buffer.from(chunk as Uint8Array).toString()
    if (text.includes(`data: ${wanted}\n`)) return true
  }
  return false
}

t.test('the cron example runs each scheduled job exactly once while membership is stable', async (t) => {
  const newcomer = await GuideRunner.create(t, { EVERY_SECONDS: '0.5', PATIENCE_SECONDS: '60' })
  await newcomer.bring('examples')
  const port = await freePorts(1)
  const peers: RunningCommand[] = []
  for (const args of [[String(port)], ['0', `:${port}`], ['0', `:${port}`]]) {
    const peer = newcomer.start(`node examples/cron.js ${args.join(' ')}`)
    peers.push(peer)
    t.ok(await peer.says((text) => text.includes('is up')), peer.output)
  }
  const knowsTwo = (text: string): boolean => (text.match(/takes part/g) ?? []).length >= 2
  for (const peer of peers) t.ok(await peer.says(knowsTwo), peer.output)
  const since = new Date().toISOString()
  const times = (among: readonly RunningCommand[], from: string): string[] => {
    const done = among.flatMap(({ output }) => [...output.matchAll(/^(\S+Z) done by/gm)].map(([, time]) => time ?? ''))
    return done.filter((time) => time > from)
  }
  const comeTo = async (count: number, among: readonly RunningCommand[], from: string): Promise<void> => {
    await until(() => times(among, from).length >= count)
  }
  await comeTo(3, peers, since)
  const done = times(peers, since)
  t.equal(new Set(done).size, done.length, `once each: ${done.join(' ')}`)
  peers[2]?.child.kill('SIGKILL')
  await peers[2]?.ended
  const rest = peers.slice(0, 2)
  for (const peer of rest) t.ok(await peer.says((text) => text.includes('is gone')), peer.output)
  const later = new Date().toISOString()
  await comeTo(3, rest, later)
  const after = times(rest, later)
  t.equal(new Set(after).size, after.length, `once each: ${after.join(' ')}`)
})

/** Runs cron.js in virtual time, once for each peer in `names`. Returns the scheduled times of the jobs that ran. */
async function cronRuns(env: object, names: string[], untilMs: number): Promise<{ runs: string[]; timers: number }> {
  const source = exampleSource('cron.js').replaceAll(/^import .*/gm, '')
  const timers: { at: number; run: () => void }[] = []
  const listeners: ((who: string, time: number) => void)[] = []
  const runs: string[] = []
  let now = 0
  for (const name of names) {
    const peer = {
      name,
      start: () => peer,
      ready: () => peer,
      joined: () => peer,
      on: () => peer,
      livePeers: () => names.filter((other) => other !== name),
      know: (_: string, listener: (typeof listeners)[number]) => listeners.push(listener),
      set: (_: string, time: number) => listeners.forEach((listener) => listener(name, time)),
    }
    await evaluate<Promise<void>>(`(async () => {${source}})()`, {
      createHash,
      Telepathine: function () {
        return peer
      },
      process: { argv: [], env, once: () => undefined },
      console: { log: (line: string) => line.includes('done by') && runs.push(line.slice(0, 24)), error: String },
      Date: class extends Date {
        static override now = (): number => now
      },
      setTimeout: (run: () => void, ms: number) => timers.push({ at: now + (ms >= 1 && ms < 2 ** 31 ? ms : 1), run }),
    })
  }
  while (timers.length < 1_000) {
    const next = timers.sort((a, b) => a.at - b.at).shift()!
    if ((now = next.at) > untilMs) break
    next.run()
    await Promise.resolve()
  }
  return { runs, timers: timers.length }
}

t.test('the cron example runs each job once with a 30-day period or a long PATIENCE_SECONDS', async (t) => {
  const monthly = await cronRuns({ EVERY_SECONDS: 30 * 86_400 }, ['a'], 31 * 86_400_000)
  t.strictSame(monthly, { runs: ['1970-01-31T00:00:00.000Z'], timers: 0 })
  const { runs } = await cronRuns({ EVERY_SECONDS: 1, PATIENCE_SECONDS: 60 }, ['a', 'b'], 100_000)
  t.strictSame([runs.length, new Set(runs).size], [100, 100])
  await t.rejects(cronRuns({ EVERY_SECONDS: '5s' }, ['a'], 1), /EVERY_SECONDS/)
})

function exampleSource(file: string): string {
  return readFileSync(join(projectRoot, 'examples', file), 'utf8')
}

function evaluate<T>(expression: string, globals: object = {}): T {
  return compileFunction(`return ${expression}`, Object.keys(globals))(...Object.values(globals)) as T
}

/** Extracts a class or function from an example, as a reader would copy it. */
function copied<T>(file: string, name: string, globals?: object): T {
  return evaluate<T>(new RegExp(`^(class|function) ${name}\\b[^]*?^}`, 'm').exec(exampleSource(file))![0], globals)
}

/** Starts a peer in this process, and waits until it has joined its seeds. */
async function member(t: Test, ...seeds: Telepathine[]): Promise<[Telepathine, Dispatcher]> {
  const peer = await new Telepathine(
    0,
    seeds.map(({ name }) => name),
  )
    .start()
    .joined()
  t.teardown(() => peer.stop())
  return [peer, new Dispatcher(peer)]
}

/** Starts two instances of an example, each with its own web server. Returns both processes and their URLs. */
async function startTwo(
  t: Test,
  file: string,
  packages: string[] = [],
): Promise<[RunningCommand, RunningCommand, string[]]> {
  const newcomer = await GuideRunner.create(t)
  await newcomer.bring('examples')
  for (const name of packages) await newcomer.link(name)
  const port = await freePorts(2)
  const first = newcomer.start(`exec node examples/${file} ${port}`)
  t.ok(await first.says((text) => text.includes(`${port}`)), first.output)
  const second = newcomer.start(`exec node examples/${file} ${port + 1} :${port}`)
  t.ok(await second.says((text) => text.includes(`${port + 1}`)), second.output)
  return [first, second, [`http://127.0.0.1:${port}/`, `http://127.0.0.1:${port + 1}/`]]
}

/** Returns the visitor list that a page of online.js shows. */
function visitorsOn(page: RawClient): string[] {
  const visitors = [...new Map(page.events<[string, string[]][]>().flat())]
  return visitors
    .filter(([, at]) => at.length > 0)
    .map(([name, at]) => `${name} at ${at.join(', ')}`)
    .sort()
}

t.test("the online users example shows each visitor's server, and removes the visitors of a dead server", async (t) => {
  const [first, , [one = '', other = '']] = await startTwo(t, 'online.js')
  RawClient.ask(t, one, 'GET /live?name=anna')
  const page = RawClient.ask(t, other, 'GET /live?name=ben')
  await until(() => visitorsOn(page).length === 2)
  t.strictSame(visitorsOn(page), [`anna at ${new URL(one).host}`, `ben at ${new URL(other).host}`])
  first.child.kill('SIGKILL')
  await until(() => visitorsOn(page).length === 1)
  t.strictSame(visitorsOn(page), [`ben at ${new URL(other).host}`])
})

t.test('the online users example survives bad requests, and removes disconnected visitors', async (t) => {
  const [, , [url = '']] = await startTwo(t, 'online.js')
  for (const name of ['', '%00', 'a%0Ab', 'x'.repeat(2_000)]) {
    t.equal(await RawClient.ask(t, url, `GET /live?name=${name}`).status(), 400, name.slice(0, 9))
  }
  for (const target of ['GET //', 'GET //[', 'OPTIONS *', 'HEAD /live']) {
    t.equal(await RawClient.ask(t, url, target).status(), 200, target)
  }
  const page = RawClient.ask(t, url, 'GET /live?name=%E0%A4%A')
  const pipelined = RawClient.ask(t, url, 'GET /live?name=a', 'GET /live?name=b')
  await until(() => visitorsOn(page).length === 3)
  pipelined.socket.resetAndDestroy()
  await until(() => visitorsOn(page).length === 1)
})

t.test('the online users example sends a browser less than 100 bytes per visitor who joins or leaves', async (t) => {
  const [first, , urls] = await startTwo(t, 'online.js')
  const pages = Array.from({ length: 600 }, (_, i) => RawClient.ask(t, urls[i % 2]!, `GET /live?name=visitor${i}`))
  const page = pages[1]!
  await until(() => visitorsOn(page).length === 600)
  const before = page.socket.bytesRead
  t.ok(before < 600 * 100, `${before} bytes for all arrivals`)
  first.child.kill('SIGKILL')
  await until(() => visitorsOn(page).length === 300)
  t.ok(page.socket.bytesRead - before < 300 * 100, `${page.socket.bytesRead - before} bytes for the kill`)
})

t.test('the cache example computes a value once for all processes, until it is invalidated', async (t) => {
  const [first, second, urls] = await startTwo(t, 'cache.js')
  const read = async (): Promise<string[]> => Promise.all(urls.map(async (url) => (await fetch(`${url}tea`)).text()))
  const drop = async (): Promise<Response> => fetch(`${urls[1]}prices`, { method: 'DELETE' })
  const computed = (): number => `${first.output}${second.output}`.match(/computes the price of tea/g)?.length ?? 0
  const [price, same] = await read()
  t.equal(same, price)
  t.match(price, /^tea costs \d+$/m)
  t.equal((await drop()).status, 200)
  const [fresh, alsoFresh] = await read()
  t.not(fresh, price)
  t.equal(alsoFresh, fresh)
  await fetch(`${urls[0]}tea`, { method: 'DELETE' })
  await read()
  // The output is complete only after the processes have exited.
  for (const { child } of [first, second]) child.kill('SIGTERM')
  t.strictSame(await Promise.all([first.ended, second.ended]), [0, 0])
  t.equal(computed(), 3)
})

t.test('the cache example responds with 503 on failure, and finishes requests during shutdown', async (t) => {
  const source = exampleSource('cache.js')
    .replaceAll(/'(telepathine.*)'/g, (_, door: 'telepathine') => `'${entryPointUrl(door)}'`)
    .replace('await sleep(1_000)', `if (product === 'bad') throw new Error('no database')\n$&`)
  const port = await freePorts(1)
  const script = new Script(t, await scriptFile(t, source.replace(`'9000'`, `'${port}'`)))
  await until(() => script.stdout.includes('is up'))
  t.equal((await fetch(`http://127.0.0.1:${port}/bad`)).status, 503)
  t.equal((await fetch(`http://127.0.0.1:${port}/${'x'.repeat(509)}`)).status, 414)
  const client = RawClient.ask(t, `http://127.0.0.1:${port}/`, 'GET /tea')
  await until(() => script.stdout.includes('price of tea'))
  script.child.kill('SIGTERM')
  t.equal(await client.status(), 200)
  t.match(client.text, 'content-type: text/plain')
  client.socket.write('GET /tea HTTP/1.1\r\nhost: localhost\r\n\r\n')
  await until(() => client.socket.closed)
  t.match(client.text, /connection: close/i, 'a busy connection closes after a response')
  t.notMatch(client.text, 'HTTP/1.1 503')
  t.equal(await script.ended, 0)
})

interface Cache {
  get(key: string, tags?: string[]): Promise<unknown>
  drop(what: { key?: string; tag?: string }): Promise<unknown>
}
type CreateCache = (work: Dispatcher, name: string, compute: (key: string) => unknown, options?: object) => Cache

/** The imports that `copied` must provide as globals for the examples that use entities. */
const imports = { defineEntity, Entities, createHash, randomUUID }

t.test('the cache example keeps a value for its TTL, and invalidates it by key or by tag', async (t) => {
  const [, work] = await member(t)
  let [now, computed] = [0, 0]
  const createCache = copied<CreateCache>('cache.js', 'createCache', { ...imports, Date: { now: () => now } })
  const cache = createCache(work, 'cache', () => ++computed, { lifetimeMS: 30 * 86_400_000 })
  t.equal(await cache.get('a', ['x', 'y']), 1)
  await new Promise((resolve) => setTimeout(resolve, 2)) // Lets a timer fire if its delay overflowed.
  t.equal(await cache.get('a', ['y', 'x']), 1)
  t.equal(await cache.get('x', ['x']), 2, 'a key is no tag')
  await cache.drop({ tag: 'y' })
  t.strictSame([await cache.get('a', ['x', 'y']), await cache.get('x', ['x'])], [3, 2])
  await cache.drop({ key: 'x' })
  t.strictSame([await cache.get('a', ['x', 'y']), await cache.get('x', ['x'])], [3, 4])
  now += 30 * 86_400_000
  t.equal(await cache.get('a', ['x', 'y']), 5)
})

/**
 * Extracts the function `name` from an example, and runs it on simulated peers. `Date.now()` is frozen, so the
 * example's state never expires, and is removed only when its entity becomes idle.
 */
async function simulated<T>(file: string, name: string, use: (recipe: never, work: Dispatcher) => T) {
  const recipe = copied<never>(file, name, { ...imports, Date: { now: () => 0 } })
  const cluster = await Cluster.of(counter, { peers: 2, hasQueue: false })
  const users = cluster.members.map(({ work }) => use(recipe, work))
  await cluster.sim.run(500)
  const join = async (): Promise<void> => {
    users.push(use(recipe, cluster.add().work))
    await cluster.sim.run(1_000)
  }
  const forAll = <R>(act: (user: T, key: string) => R) =>
    cluster.until(Promise.all(keysOf(30).map(async (key) => act(users.at(-1)!, key))))
  /** Replaces the two original peers, one at a time. */
  const deploy = async (): Promise<void> => {
    for (const i of [0, 1]) {
      await join()
      await cluster.until(cluster.members[i]!.peer.stop())
    }
  }
  return { cluster, forAll, deploy }
}

t.test('the cache example keeps its values across a rolling deploy, and later evicts idle ones', async (t) => {
  let computed = 0
  const { cluster, forAll, deploy } = await simulated('cache.js', 'createCache', (createCache: CreateCache, work) => {
    return createCache(work, 'cache', () => ++computed, { lifetimeMS: 10_000 })
  })
  const read = (cache: Cache, key: string) => cache.get(key, key === 'key 0' ? ['tag'] : [])
  const values = await forAll(read)
  await deploy()
  t.strictSame(await forAll(read), values)
  t.equal(computed, 30)
  await cluster.until(cluster.members[2]!.peer.stop())
  await cluster.sim.run(12_000)
  await forAll(read)
  t.equal(computed, 60)
})

t.test('the cache example serves other keys while thousands of requests wait for one slow key', async (t) => {
  const [, work] = await member(t)
  let finish: (value: string) => void
  const slow = new Promise((resolve) => (finish = resolve))
  const cache = copied<CreateCache>('cache.js', 'createCache', imports)(work, 'cache', (key) =>
    key === 'slow' ? slow : key,
  )
  const waiting = Promise.all(Array.from({ length: 3_000 }, () => cache.get('slow')))
  t.equal(await cache.get('fast'), 'fast')
  finish!('done')
  t.strictSame(new Set(await waiting), new Set(['done']))
})

t.test('the rate limit example shares one limit across all processes', async (t) => {
  const [, , urls] = await startTwo(t, 'ratelimit.js', ['express', 'express-rate-limit', 'lmdb'])
  const ask = async (i: number): Promise<{ status: number; left: number }> => {
    const { status, headers } = await fetch(urls[i % 2]!)
    return { status, left: Number(headers.get('x-ratelimit-remaining')) }
  }
  for (let left = 10; left > 0; left--) t.strictSame(await ask(left), { status: 200, left: left - 1 })
  for (const i of [0, 1]) t.strictSame(await ask(i), { status: 429, left: 0 })
})

interface Topics {
  subscribe(topic: string, handler: (message: unknown) => unknown): () => void
  publish(topic: string, message: unknown): Promise<void>
}

t.test('the topics example delivers messages in order, and only to subscribers', async (t) => {
  const errors: unknown[] = []
  const console = { error: (error: unknown) => errors.push(error) }
  const createTopics = copied<(work: Dispatcher) => Topics>('topics.js', 'createTopics', { console })
  const [peer, work] = await member(t)
  const [[, farWork], [, idleWork]] = [await member(t, peer), await member(t, peer)]
  const [near, far] = [createTopics(work), createTopics(farWork)]
  createTopics(idleWork).subscribe('other', () => undefined)
  await near.publish('news', 'a topic without subscribers is no error')
  const [here, there]: [unknown[], unknown[]] = [[], []]
  near.subscribe('news', (message) => here.push(message))
  const endBroken = far.subscribe('news', () => {
    throw new Error('broken')
  })
  const end = far.subscribe('news', (message) => there.push(message))
  await work.waitFor('topic:news', { count: 2 })
  const numbers = Array.from({ length: 3_000 }, (_, i) => i)
  await Promise.all(numbers.map((n) => near.publish('news', n)))
  await until(() => here.length >= 3_000 && there.length >= 3_000)
  t.strictSame([here.join(), there.join(), errors.length], [numbers.join(), numbers.join(), 3_000])
  t.equal(idleWork.stats.served, 0)
  for (const each of [endBroken, end, end]) each()
  await near.publish('news', 'a subscriber that has just left is no error')
  far.subscribe('news', (message) => there.push(message))
  await until(async () => (await near.publish('news', 'again'), there.length > 3_000))
  t.equal(there[3_000], 'again')
  await t.rejects(
    near.publish('news', () => undefined),
    { code: 'ERR_VALUE' },
  )
})

t.test('the topics example survives bad requests, and disconnects a client that does not read', async (t) => {
  const [, , [one = '', other = '']] = await startTwo(t, 'topics.js')
  const post = async (body: string, topic = 'news'): Promise<number> =>
    (await fetch(other + topic, { method: 'POST', body })).status
  for (const target of ['GET /', 'GET //', `GET /${'x'.repeat(300)}`, 'OPTIONS *']) {
    t.equal(await RawClient.ask(t, one, target).status(), 400, target.slice(0, 9))
  }
  t.equal(await RawClient.ask(t, one, 'PUT /news').status(), 405)
  t.equal(await post('x'.repeat(70_000)), 413)
  new RawClient(t, other, 'POST /news HTTP/1.1\r\nhost: localhost\r\ncontent-length: 9\r\n\r\nhalf').socket.end()
  const [reader, slow] = [RawClient.ask(t, one, 'GET /news'), RawClient.ask(t, other, 'GET /large')]
  await until(async () => (await post('a\n\ndata: b')) === 204 && reader.events().length > 0)
  t.equal(reader.events()[0], 'a\n\ndata: b')
  t.equal(await slow.status(), 200)
  slow.socket.pause()
  for (let i = 0; i < 100; i++) await post('\0'.repeat(65_536), 'large') // 39 MB as JSON
  slow.socket.resume()
  await until(() => slow.socket.closed)
  t.equal(await post('the server goes on'), 204)
})

t.test('the workers example forms a cluster, and replaces a worker that dies', async (t) => {
  const port = await freePorts(2)
  const newcomer = await GuideRunner.create(t, { WEB_PORT: String(port), PORT: String(port + 1), WORKERS: '3' })
  await newcomer.bring('examples')
  const workers = newcomer.start('exec node examples/workers.js')
  const isUp =
    (count: number) =>
    (text: string): boolean =>
      (text.match(/is up/g) ?? []).length >= count
  t.ok(await workers.says(isUp(3)), workers.output)
  const visit = async (): Promise<string> => (await fetch(`http://127.0.0.1:${port}/`)).text()
  const [, pid] = /process (\d+) of/.exec(await visit()) ?? []
  process.kill(Number(pid), 'SIGKILL')
  t.ok(await workers.says(isUp(4)), workers.output)
  let answer = ''
  await until(async () => (answer = await visit()).includes(' of 3, '))
  t.match(answer, /^process \d+ of 3, visit \d+$/m)
  const slow = new RawClient(t, `http://127.0.0.1:${port}/`, 'GET / HTTP/1.1\r\nhost: a\r\n\r\nGET / HTTP/1.1\r\nho')
  t.equal(await slow.status(), 200, 'a client that never finishes its second request does not delay the exit')
  workers.child.kill('SIGTERM')
  t.equal(await workers.ended, 0, workers.output)
})

t.test('the zones example calls another zone only when its own has no workers left', async (t) => {
  const runner = await GuideRunner.create(t)
  await runner.bring('examples')
  const zones = runner.start('exec node examples/zones.js')
  t.equal(await zones.ended, 0, zones.output)
  t.match(zones.output, /^east 0, east 1\neast 1\nwest 2$/m)
})

t.test('the thumbnails example creates thumbnails, and reports files that are not images', async (t) => {
  const newcomer = await GuideRunner.create(t, { PORT: String(await freePorts(1)) })
  await newcomer.bring('examples')
  const pictures = join(newcomer.folder, 'examples')
  const red = { width: 400, height: 300, data: Buffer.from('ff0000ff'.repeat(400 * 300), 'hex') }
  for (const name of ['a', 'b', 'c']) await writeFile(join(pictures, `${name}.png`), encode(red))
  await writeFile(join(pictures, 'd.png'), 'no picture')
  const farm = newcomer.start('node examples/thumbnails/farm.js examples')
  t.equal(await farm.ended, 0, farm.output)
  t.match(farm.output, /^4 pictures, \d+ workers/m)
  t.match(farm.output, /^d\.png: not a PNG$/m)
  for (const name of ['a', 'b', 'c']) {
    const { width, height, data } = decode(await readFile(join(pictures, `thumbnails/${name}.png`)))
    t.strictSame([width, height, data.toString('hex', 0, 8)], [128, 96, 'ff0000ffff0000ff'])
  }
})

t.test("the thumbnails example's workers exit when their parent process is killed", async (t) => {
  const newcomer = await GuideRunner.create(t, { PORT: String(await freePorts(1)) })
  await newcomer.bring('examples')
  const farm = newcomer.start('exec node examples/thumbnails/farm.js')
  t.ok(await farm.says((text) => text.includes('thumbnail')), farm.output)
  farm.child.kill('SIGKILL')
  t.equal(await farm.ended, null, 'no worker keeps the output open')
})

t.test('a thumbnail worker exits if its parent process exits before the worker has started', async (t) => {
  const newcomer = await GuideRunner.create(t)
  await newcomer.bring('examples')
  const farm = `require('node:child_process').fork('examples/thumbnails/worker.js', { execArgv: [] }); process.exit()`
  t.equal(await newcomer.start(`node -e "${farm}"`).ended, 0, 'no worker keeps the output open')
})

t.test("the thumbnails example's PNG codec decodes every filter and colour type", async (t) => {
  const picture = { width: 3, height: 2, data: Buffer.from(Array.from({ length: 24 }, (_, i) => (i * 83) % 256)) }
  t.strictSame(decode(encode(picture)), picture)
  t.strictSame(shrink(picture, 10), picture, 'nothing is made larger')
  const half = shrink({ width: 2, height: 1, data: Buffer.from('64646400c8c8c8ff', 'hex') }, 1)
  t.equal(half.data.toString('hex'), 'c8c8c880', 'what is transparent has no colour')
  // The same two pixels, (10, 20, 30) and (40, 50, 60), encoded with each filter.
  const lines = ['000a141e28323c', '010a141e1e1e1e', '020a141e28323c', '030a141e23282d', '040a141e1e1e1e']
  for (const line of lines) {
    const { data } = decode(png(2, 1, 2, Buffer.from(line, 'hex')))
    t.equal(data.toString('hex'), '0a141eff28323cff', `filter ${line.slice(0, 2)}`)
  }
  t.equal(decode(png(1, 1, 0, Buffer.from('0080', 'hex'))).data.toString('hex'), '808080ff', 'grey')
  t.equal(decode(png(1, 1, 4, Buffer.from('008040', 'hex'))).data.toString('hex'), '80808040', 'grey, half transparent')
  const palette = { PLTE: Buffer.from('010203040506', 'hex'), tRNS: Buffer.from('07', 'hex') }
  const two = decode(png(2, 1, 3, Buffer.from('000001', 'hex'), palette))
  t.equal(two.data.toString('hex'), '01020307040506ff', 'palette')
  t.throws(() => decode(png(1, 1, 3, Buffer.from('0009', 'hex'), palette)), /palette/)
  t.throws(() => decode(png(5, 5, 2, Buffer.from('00', 'hex'))), /ends too early/)
  t.throws(() => decode(png(0, 1, 2, Buffer.from('00', 'hex'))), /without pixels/)
  const damaged = encode(picture)
  damaged[40]! ^= 1
  t.throws(() => decode(damaged), /damaged/)
})

/** Builds a PNG from scanlines, each of which starts with its filter byte. */
function png(width: number, height: number, colour: number, lines: Buffer, more: Record<string, Buffer> = {}): Buffer {
  const head = Buffer.alloc(13)
  head.writeUInt32BE(width, 0)
  head.writeUInt32BE(height, 4)
  head.set([8, colour], 8)
  const all = { IHDR: head, ...more, IDAT: deflateSync(lines), IEND: Buffer.alloc(0) }
  const chunks = Object.entries(all).map(([type, data]) => {
    const body = Buffer.concat([Buffer.from(type), data])
    const [length, sum] = [Buffer.alloc(4), Buffer.alloc(4)]
    length.writeUInt32BE(data.length)
    sum.writeUInt32BE(crc32(body))
    return Buffer.concat([length, body, sum])
  })
  return Buffer.concat([Buffer.from('89504e470d0a1a0a', 'hex'), ...chunks])
}
