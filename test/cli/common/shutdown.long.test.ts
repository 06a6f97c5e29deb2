import { spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { createServer, type RequestListener } from 'node:http'
import type { AddressInfo } from 'node:net'
import { Readable } from 'node:stream'
import { Command } from 'commander'
import t, { type Test } from 'tap'
import { createRolloutClient } from '../../../lib/cli/common/rollout.js'
import { deferred } from '../../../lib/common/async/wait.js'
import { Actor, Agent } from '../../../lib/nanite/index.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { isWindows } from '../../fixtures/platform.js'
import { entryPointUrl, freePorts, Script, scriptFile } from '../../fixtures/script.js'
import { until } from '../../fixtures/until.js'
import { ask, served } from '../../http/fixtures/ask.js'
import { telepathine } from '../fixtures/run.js'

t.jobs = 3
t.setTimeout(fileTimeoutMs)

const main = 'lib/cli/main.ts'
const posix = { skip: isWindows && 'Windows has no SIGTERM, and its pipes block' }
const value = 'x'.repeat(1 << 20)
const eventLine = `${JSON.stringify({ type: 'say', event: 'a', from: 'b', data: value })}\n`

async function mockPeer(t: Test, listener: RequestListener): Promise<string> {
  const server = createServer(listener).listen(0, '127.0.0.1')
  t.teardown(() => server.close().closeAllConnections())
  await once(server, 'listening')
  return `:${(server.address() as AddressInfo).port}`
}

/** Starts a mock peer that accepts commands for the app `a/b`, but never responds to the request `stallsAt`. */
async function stallingPeer(t: Test, stallsAt: string) {
  const stalled = deferred()
  const address = await mockPeer(t, ({ method, url }, response) => {
    if (`${method} ${url}` === stallsAt) stalled.resolve()
    else response.end(JSON.stringify({ apps: [{ name: 'a/b' }], order: 'o' }))
  })
  return { address, stalled: stalled.promise }
}

/** Stops reading the command's stdout, and resolves once unread output is buffered. */
async function stallReader({ child: { stdout } }: Script): Promise<void> {
  stdout?.pause()
  await until(() => (stdout?.readableLength ?? 0) > 0)
}

async function terminate({ child }: Script): Promise<number | null> {
  child.kill()
  await until(() => child.exitCode !== null || child.signalCode !== null)
  child.stdout?.resume()
  return child.exitCode
}

for (const [command, ...args] of [['hear'], ['know'], ['send', 'a', '--job', '--stream']] as const) {
  t.test(`the ${command} command exits on SIGTERM even if its stdout is blocked`, posix, async (t) => {
    const address = await mockPeer(t, (_, response) =>
      response.write(`${JSON.stringify({ type: 'chunk', value, data: value })}\n`),
    )
    const script = new Script(t, main, [command, address, ...args])
    await stallReader(script)
    t.equal(await terminate(script), 1)
    t.ok(await script.prints(() => script.stderr.includes('the remaining output is dropped')))
  })
}

const python = {
  skip: spawnSync('python3', ['-c', 'import pty']).status !== 0 && 'needs Python to open a pseudo-terminal',
}

t.test('the hear command exits on SIGTERM if its terminal has stopped reading output', python, async (t) => {
  const address = await mockPeer(t, (_, response) => response.write(eventLine))
  const driver = `import os, pty, subprocess, sys
terminal, output = pty.openpty()
child = subprocess.Popen(sys.argv[1:], stdout=output)
os.read(terminal, 1)
child.terminate()
print(child.wait())`
  const script = new Script(t, main, ['hear', address], {}, ['python3', '-c', driver])
  t.ok(await script.prints((lines) => lines.includes('1')))
})

t.test('on a terminal, an error message is printed only after all earlier output', python, async (t) => {
  const address = await mockPeer(t, (_, response) => response.end(eventLine))
  const driver = `import os, pty, subprocess, sys
terminal, output = pty.openpty()
child = subprocess.Popen(sys.argv[1:], stdout=output, stderr=output)
text = b''
while b'has stopped' not in text: text += os.read(terminal, 256)
print('printed', text.count(b'x'), child.kill())`
  const script = new Script(t, main, ['hear', address], {}, ['python3', '-c', driver])
  await script.ended
  t.match(script.stdout, `printed ${value.length} `)
})

t.test('the hear command reads events only as fast as its terminal prints them', python, async (t) => {
  const line = `${JSON.stringify({ type: 'say', event: 'a', from: 'b', data: 'x'.repeat(1_000) })}\n`
  const address = await mockPeer(t, (_, response) => response.write(line.repeat(8_000)))
  const driver = `import os, pty, signal, subprocess, sys
terminal, output = pty.openpty()
child = subprocess.Popen(sys.argv[1:], stdout=output, stderr=output)
os.close(output)
for _ in range(200_000): os.read(terminal, 1)
child.send_signal(signal.SIGINT)
rest = 0
try:
  while chunk := os.read(terminal, 4096): rest += len(chunk)
except OSError: pass
print(child.wait(), rest < 1_000_000)`
  const script = new Script(t, main, ['hear', address], {}, ['python3', '-c', driver])
  await script.ended
  t.equal(script.stdout.trim(), '0 True')
})

t.test('the hear command either prints each event or reports it as missed under backpressure', posix, async (t) => {
  const peer = await served(t)
  const script = new Script(t, main, ['hear', peer.name])
  await until(() => (peer.say('ready'), script.stdout !== ''))
  script.child.stdout?.pause()
  const count = 100
  // Each event gets its own event loop iteration and round trip, so the peer drops events only if the command stalls.
  for (let i = 0; i < count; i++) {
    peer.say('large', value, 0)
    await ask(peer, '/healthz')
  }
  let printed = 0
  script.child.stdout
    ?.removeAllListeners('data')
    .on('data', (text: string) => (printed += text.length))
    .resume()
  const missed = (): number => [...script.stderr.matchAll(/missed (\d+)/g)].reduce((sum, [, n]) => sum + Number(n), 0)
  await until(() => Math.floor(printed / value.length) + missed() === count)
  t.ok(printed < (count * value.length) / 2)
  t.equal(await terminate(script), 1)
})

t.test('a command that fails still gives a slow reader all of its output', posix, async (t) => {
  const address = await mockPeer(t, (_, response) => response.end(eventLine))
  const script = new Script(t, main, ['hear', address])
  script.child.stdout?.pause()
  await script.prints(() => script.stderr.includes('has stopped'))
  // Wait until the failed command's exit delay has passed, by running another command that takes longer than that
  // delay.
  await telepathine(t, ['stop', (await stallingPeer(t, 'GET /apps')).address, 'a/b', '--timeout', '2'])
  script.child.stdout?.resume()
  t.equal(await script.ended, 1)
  t.ok(script.stdout.endsWith(`${value}"\n`))
})

for (const [command, stallsAt] of [
  ['start', 'PUT /apps/a/b'],
  ['start', 'GET /apps/a/b'],
  ['stop', 'GET /apps/a/b'],
] as const) {
  t.test(`the ${command} command exits on SIGTERM if its peer never responds to ${stallsAt}`, posix, async (t) => {
    const { address, stalled } = await stallingPeer(t, stallsAt)
    const script = new Script(t, main, [command, address, 'a/b', '--timeout', '3600'])
    await stalled
    t.equal(await terminate(script), 1)
    t.ok(await script.prints(() => script.stderr.startsWith('telepathine: interrupted')))
  })

  t.test(`the ${command} command respects --timeout if its peer never responds to ${stallsAt}`, async (t) => {
    const { address } = await stallingPeer(t, stallsAt)
    const result = await telepathine(t, [command, address, 'a/b', '--timeout', '1'])
    t.match(result, { code: 1, stderr: /no response for 1 s|not done after 1 s/ })
  })
}

t.test('--answer-timeout does not extend how long the stop command waits for an app to stop', async (t) => {
  const { address } = await stallingPeer(t, 'GET /apps/a/b')
  const script = new Script(t, main, ['stop', address, 'a/b', '--timeout', '1', '--answer-timeout', '3600'])
  t.ok(await script.prints(() => /not done after 1 s: \S+ is not responding/.test(script.stderr)))
})

t.test('the timeout of an upload is the sum of --answer-timeout and --timeout', async (t) => {
  const port = Number((await stallingPeer(t, 'POST /deploy')).address.slice(1))
  const command = new Command().setOptionValue('timeout', 0.1).setOptionValueWithSource('answerTimeout', 0.4, 'default')
  const client = createRolloutClient({ name: 'peer', host: '127.0.0.1', port }, command)
  const upload = { type: 'text/plain', bytes: 1, from: Readable.from(['a']) }
  await t.rejects(client.request('/deploy', { method: 'POST', upload }), /no response for 0.5 s/)
  await t.rejects(client.request('/deploy', { method: 'POST' }), /no response for 0.1 s/)
})

t.test('send --wait prints the job ID if it is interrupted while enqueuing the job', posix, async (t) => {
  const address = await mockPeer(t, (_, response) => {
    // The command may poll for the job before it handles the signal, and a second signal would kill it.
    if (script.child.killed) return
    script.child.kill()
    response.end('{"token":"the-token"}')
  })
  const script: Script = new Script(t, main, ['send', address, 'a', '--job', '--durable', '--wait'])
  t.equal(await script.ended, 1)
  t.match(script.stderr, /interrupted while waiting for job the-token;/)
})

t.test('the mapper command exits on SIGTERM if its stdout is blocked', posix, async (t) => {
  const script = new Script(t, main, ['mapper'])
  script.child.stdin?.write(`void process.stdout.write('x'.repeat(${value.length}))\n`)
  await stallReader(script)
  t.equal(await terminate(script), 1)
})

t.test('the mapper command exits on SIGTERM if an agent never responds to its request', posix, async (t) => {
  const peer = await served(t)
  const called = deferred()
  class Mute extends Actor {
    static override expose = ['wait']
    wait(): Promise<never> {
      called.resolve()
      return new Promise(() => undefined)
    }
  }
  new Agent(peer).register(new Mute())
  const script = new Script(t, main, ['mapper', '--seed', peer.name])
  script.child.stdin?.end(`Nanite.request('/mute/wait', '', { timeout: 3600000 }, p)\n`)
  await called.promise
  t.equal(await terminate(script), 1)
})

t.test('a command whose shutdown loses a write prints that once, cleans up, and exits with 1', async (t) => {
  const common = new URL('../../../lib/cli/common/', import.meta.url).href
  const file = await scriptFile(
    t,
    `import { Telepathine } from '${entryPointUrl('telepathine')}'
    import { logger, suppressDuplicateLossWarnings } from '${common}output.ts'
    import { exit, stopPeer } from '${common}shutdown.ts'
    const peer = await new Telepathine(0, [':${await freePorts(1)}'], { logger }).start().ready()
    suppressDuplicateLossWarnings()
    peer.map('m').set('key', 1)
    await stopPeer(peer, { grace: 1_000 }, AbortSignal.abort())
    console.log('cleaned up')
    await exit()`,
  )
  const script = new Script(t, file)
  t.strictSame([await script.ended, script.lines, script.stderr.match(/has stopped/g)?.length], [1, ['cleaned up'], 1])
})
