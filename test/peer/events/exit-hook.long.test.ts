/** Tests short-lived scripts that write and then call `process.exit()` in the same event loop iteration. */
import t, { type Test } from 'tap'
import { Telepathine, type TelepathineOptions } from '../../../lib/index.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { freePorts, Script, scriptFile, entryPointUrl } from '../../fixtures/script.js'
import { until } from '../../fixtures/until.js'

t.setTimeout(fileTimeoutMs)

const waitedMark = 'the exit took a second'

/**
 * Returns true if stderr is empty, or if it only has the `ERR_STOPPED` warning from an exit hook whose one-second
 * timeout expired. Without UDP, that timeout can expire on a busy machine.
 */
function isQuiet(stderr: string): boolean {
  return (
    stderr === '' || new RegExp(`^(.*(ERR_STOPPED.*exits before|--trace-warnings).*\n)*${waitedMark}\n$`).test(stderr)
  )
}

async function startCommand(t: Test, seed: string, options: TelepathineOptions, code: string, join = 'joined()') {
  const file = await scriptFile(
    t,
    `import { Telepathine } from '${entryPointUrl('telepathine')}'
    import { getPeerPort } from '${new URL('../../../lib/peer/port.ts', import.meta.url).href}'
    const peer = new Telepathine(0, ${JSON.stringify(seed === '' ? [] : [seed])}, ${JSON.stringify(options)})
    await peer.start().${join}
    // An encrypted connection takes nothing while it is busy.
    while (peer.livePeers().some((name) => getPeerPort(peer).backlog(name) > 0)) await new Promise(setImmediate)
    const exit = () => {
      const beganAt = process.uptime()
      process.on('exit', () => process.uptime() - beganAt >= 1 && console.error('${waitedMark}'))
      process.exit(7)
    }
    ${code}
    exit()`,
  )
  return new Script(t, file)
}

async function runCommand(t: Test, seed: string, options: TelepathineOptions, code: string, join?: string) {
  const script = await startCommand(t, seed, options, code, join)
  t.equal(await script.ended, 7)
  return script
}

async function servers(t: Test, count: number, options: TelepathineOptions): Promise<Telepathine[]> {
  const peers: Telepathine[] = []
  t.teardown(() => Promise.all(peers.map((peer) => peer.stop())))
  while (peers.length < count) {
    const seeds = peers.slice(0, 1).map(({ name }) => name)
    peers.push(await new Telepathine(0, seeds, options).start().joined())
  }
  return peers
}

const network = 'a key for this test'

for (const options of [{}, { udp: false }, { network }, { network, udp: false }]) {
  for (const count of [1, 300]) {
    t.test(`process.exit() flushes ${count} pending events and writes (${JSON.stringify(options)})`, async (t) => {
      const peers = await servers(t, 3, options)
      const heard = peers.map((peer) => {
        const numbers: unknown[] = []
        peer.hear('e', ({ n }: { n: number }) => numbers.push(n))
        return numbers
      })
      const { stderr } = await runCommand(
        t,
        peers[0]!.name,
        options,
        `for (let n = 0; n < ${count}; n++) {
          peer.say('e', { n, text: 'x'.repeat(500) })
          peer.map('m').set('key ' + n, n)
        }`,
      )
      if (count === 1) t.ok(options.udp === false ? isQuiet(stderr) : stderr === '', stderr)
      await until(() => peers.every((peer, i) => peer.map('m').size === count && heard[i]!.length === count))
      const expected = Array.from({ length: count }, (_, n) => n)
      t.strictSame(heard, [expected, expected, expected])
    })
  }
}

t.test('writes made before joining are delivered if the process exits immediately after joined()', async (t) => {
  const [server] = await servers(t, 1, {})
  let count = 0
  server!.on('set', () => count++)
  const file = await scriptFile(
    t,
    `import { Telepathine } from '${entryPointUrl('telepathine')}'
    const peer = new Telepathine(0, ['${server!.name}']).start()
    for (let n = 0; n < 300; n++) peer.set('key ' + n, 'x'.repeat(1_000))
    await peer.joined()
    // The exit's second lasts 30 real ones, so a busy machine stays below it.
    process.uptime = () => performance.now() / 30_000
    process.exit(7)`,
  )
  t.equal(await new Script(t, file).ended, 7)
  await until(() => count === 300)
})

t.test('process.exit() inside a listener flushes pending events and calls no more listeners', async (t) => {
  const [server] = await servers(t, 1, { udp: false })
  const heard: unknown[] = []
  server!.hear('asks', () => server!.say('ping'))
  server!.hear('pong', (value) => heard.push(value))
  const { stdout, stderr } = await runCommand(
    t,
    server!.name,
    { udp: false },
    `peer.hear('ping', () => {
      peer.onAny(() => console.log('a listener ran'))
      peer.say('pong', 1)
      exit()
    })
    peer.say('asks')
    await new Promise(() => {})`,
  )
  await until(() => heard.length === 1)
  t.equal(stdout, '')
  t.ok(isQuiet(stderr), stderr)
})

for (const options of [{}, { network }]) {
  t.test(`process.exit() warns if pending writes exceed the OS buffers, with ${JSON.stringify(options)}`, async (t) => {
    const [server] = await servers(t, 1, options)
    const code = `for (let n = 0; n < 250; n++) peer.set('key ' + n, Buffer.alloc(60_000, n))`
    const { stderr } = await runCommand(t, server!.name, options, code)
    t.match(stderr, /ERR_STOPPED.*is exiting before .* has sent all its writes; await peer.stop\(\) first/)
  })
}

/** Runs a peer in a separate process. */
async function runSibling(t: Test, seeds: string[], options: TelepathineOptions, code: string) {
  const file = await scriptFile(
    t,
    `import { Telepathine } from '${entryPointUrl('telepathine')}'
    const peer = await new Telepathine(0, ${JSON.stringify(seeds)}, ${JSON.stringify(options)}).start().joined()
    ${code}
    console.log(peer.name)`,
  )
  const sibling = new Script(t, file)
  await until(() => sibling.lines.length > 0)
  return sibling
}

/** Runs a short-lived script while the only other peer is paused with `SIGSTOP`. */
async function runBesidePaused(t: Test, options: TelepathineOptions, code: string) {
  const server = await runSibling(t, [], options, '')
  return runCommand(
    t,
    server.lines[0]!,
    options,
    `await new Promise((done) => getPeerPort(peer).whenReplicated(Infinity, done))
    process.kill(${server.child.pid}, 'SIGSTOP')
    const taken = async () => {
      do await new Promise((resolve) => setTimeout(resolve, 20))
      while (getPeerPort(peer).backlog('${server.lines[0]}') > 0)
    }
    ${code}`,
  )
}

const onLinux = { skip: process.platform !== 'linux' }
const burst = (bytes: number): string =>
  `for (let n = 0; n < 10; n++) peer.set('key ' + n, Buffer.alloc(${bytes / 10}, n))`
const unread = {
  'writes from the last event loop iteration': burst(20_000),
  'writes from earlier event loop iterations': `${burst(20_000)}; await taken()`,
  'more than one batch of earlier writes': `${burst(70_000)}; await taken()`,
  'a large backlog followed by a write that fits in a datagram': `${burst(70_000)}; await taken(); peer.set('last', 1)`,
}
for (const [name, code] of Object.entries(unread)) {
  t.test(`process.exit() warns if a paused peer has not read ${name}`, onLinux, async (t) => {
    const { stderr } = await runBesidePaused(t, {}, code)
    t.match(stderr, /ERR_STOPPED.*is exiting before .* has sent all its writes/)
  })
}

const settle = `peer.set('first', Buffer.alloc(5_000))
  await new Promise((done) => getPeerPort(peer).whenReplicated(Infinity, done))
  while (peer.livePeers().some((name) => getPeerPort(peer).backlog(name) > 0)) await new Promise(setImmediate)`

for (const options of [{}, { network }]) {
  t.test(`process.exit() waits for one peer, not for a paused one (${JSON.stringify(options)})`, onLinux, async (t) => {
    const [server] = await servers(t, 1, options)
    const paused = await runSibling(t, [server!.name], options, `peer.hear('e', () => console.log('heard'))`)
    // Stretch the exit hook's one-second timeout to 30 real seconds, so that it doesn't expire on a busy machine.
    const code = `${settle}
      process.kill(${paused.child.pid}, 'SIGSTOP')
      process.uptime = () => performance.now() / 30_000
      peer.say('e', Buffer.alloc(20_000))`
    t.equal((await runCommand(t, server!.name, options, code)).stderr, '')
    paused.child.kill('SIGCONT')
    await until(() => paused.lines.includes('heard'))
  })

  t.test(`a paused peer gets the last writes even if another dies (${JSON.stringify(options)})`, onLinux, async (t) => {
    const printsLast = `peer.on('set', (_, key) => key === 'key 9' && console.log('complete'))`
    const reader = await runSibling(t, [], options, printsLast)
    const paused = await runSibling(t, [reader.lines[0]!], options, printsLast)
    const stranger = await runSibling(t, [], options, printsLast)
    // Freeze the exit hook's clock, and print a line each time it is read.
    const code = `const second = new Telepathine(0, ['${stranger.lines[0]}'], ${JSON.stringify(options)})
      await second.start().joined()
      ${settle}
      while (getPeerPort(second).backlog('${stranger.lines[0]}') > 0) await new Promise(setImmediate)
      process.kill(${paused.child.pid}, 'SIGSTOP')
      process.uptime = () => (console.log('waits'), 0)
      ${burst(300_000)}
      second.set('key 9', Buffer.alloc(20_000))`
    const command = await startCommand(t, reader.lines[0]!, options, code)
    // The script runs two peers. While the exit hook waits to deliver the first peer's writes, it must also deliver
    // those of the second.
    await until(() => [reader, stranger].every(({ lines }) => lines.includes('complete')))
    const looks = command.lines.length
    await until(() => command.lines.length > looks + 20 || command.child.exitCode !== null)
    if (!t.equal(command.child.exitCode, null, 'the exit still waits')) return
    reader.child.kill('SIGKILL')
    await reader.ended
    paused.child.kill('SIGCONT')
    await until(() => paused.lines.includes('complete'))
    t.strictSame([await command.ended, command.stderr], [7, ''])
  })

  t.test(`process.exit() stops waiting if the last peer dies (${JSON.stringify(options)})`, onLinux, async (t) => {
    const { lines, child } = await runSibling(t, [], options, '')
    // Kill the other peer the first time that the exit hook calls `process.uptime()`, which is after it has written
    // all its data.
    const code = `${settle}
      process.kill(${child.pid}, 'SIGSTOP')
      process.uptime = () => {
        process.kill(${child.pid}, 'SIGKILL')
        return (process.uptime = () => 0)()
      }
      ${burst(20_000)}
      process.exit(7)`
    t.equal((await runCommand(t, lines[0]!, options, code)).stderr, '')
  })
}

t.test('process.exit() stops waiting for a paused peer even under fake timers', onLinux, async (t) => {
  const code = `(await import('${import.meta.resolve('sinon')}')).default.useFakeTimers(); ${burst(20_000)}`
  t.match((await runBesidePaused(t, {}, code)).stderr, /ERR_STOPPED/)
})

t.test('without UDP, process.exit() warns about even a small event to a paused peer', onLinux, async (t) => {
  const { stderr } = await runBesidePaused(t, { udp: false }, `peer.say('e')`)
  t.match(stderr, /ERR_STOPPED.*is exiting before .* has sent all its events/)
})

t.test('process.exit() does not warn about a few datagrams sent to a paused peer', onLinux, async (t) => {
  const { stderr } = await runBesidePaused(t, {}, `peer.set('a', 1); await taken(); peer.set('b', 1)`)
  t.equal(stderr, '')
})

t.test('process.exit() does not warn about writes to peers in the same process', async (t) => {
  const code = `await new Telepathine(0, [peer.name]).start().joined(); ${burst(70_000)}`
  t.equal((await runCommand(t, '', {}, code)).stderr, '')
})

t.test('process.exit() warns about a write that reached no peer, if the peer has a seed', async (t) => {
  const seed = `127.0.0.1:${await freePorts(1)}`
  const throwing = `process.on('warning', () => { throw new Error('from a listener') })`
  const giveUp = 'joined({ timeout: 6_000 }).catch(() => {})'
  const [said, written, read, alone] = await Promise.all([
    runCommand(t, seed, {}, `peer.say('e'); ${throwing}`, giveUp),
    runCommand(t, seed, {}, `peer.map('m').set('key', 1); await new Promise(setImmediate)`, giveUp),
    runCommand(t, seed, {}, `peer.map('m').get('key')`, giveUp),
    runCommand(t, '', {}, `peer.say('e')`),
  ])
  for (const { stderr } of [said, written]) t.match(stderr, /ERR_STOPPED.*last writes of .* reached no peer; check/)
  t.strictSame([read.stderr, alone.stderr], ['', ''])
})

t.test('process.exit() turns exit code 0 into 1 only if a map or counter write is lost', async (t) => {
  const down = `['127.0.0.1:${await freePorts(1)}']`
  const up = `['${(await servers(t, 1, {}))[0]!.name}']`
  const saved = `[], { persistShared: ${JSON.stringify(t.testdir())} }`
  const cases: [seeds: string, code: string, exitCode: number][] = [
    [down, `await peer.ready(); peer.map('m').set('k', 1)`, 1],
    [down, `await peer.joined({ timeout: 6_000 }).catch(() => {}); peer.counter('c').add()`, 1],
    [down, `await peer.ready(); peer.map('m').set('k', 1); process.exitCode = 3`, 3],
    [down, `await peer.ready(); peer.set('k', 1); peer.map('m').setDefault('k', 1)`, 0],
    [down, `await peer.ready(); peer.map('m').set('k', 1); await peer.stop().catch(() => {})`, 0],
    [up, `peer.map('m').set('k', 1)`, 1],
    [up, `await peer.joined(); peer.map('m').set('k', 1)`, 0],
    ['[]', `await peer.ready(); peer.map('m').set('k', 1)`, 0],
    [saved, `peer.map('m').set('k', 1)`, 1],
    [saved, `peer.map('m').setDefault('k', 1)`, 0],
    [saved, `await peer.ready(); peer.map('m').set('k', 1)`, 0],
  ]
  for (const [seeds, code, exitCode] of cases) {
    const file = await scriptFile(
      t,
      `import { Telepathine } from '${entryPointUrl('telepathine')}'
      const peer = new Telepathine(0, ${seeds}).start()
      ${code}
      process.exit()`,
    )
    t.equal(await new Script(t, file).ended, exitCode, `${seeds}: ${code}`)
  }
})
