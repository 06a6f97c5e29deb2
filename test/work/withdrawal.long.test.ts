import t, { type Test } from 'tap'
import { Script, scriptFile, entryPointUrl } from '../fixtures/script.js'

/**
 * Runs `steps` in a child process and returns its first line of output. Each case needs its own process because fake
 * timers are global and would replace the timers of all peers.
 */
async function firstLineOf(t: Test, steps: string) {
  const code = `
    import { mock } from 'node:test'
    import { setImmediate as turn } from 'node:timers/promises'
    import { Telepathine } from '${entryPointUrl('telepathine')}'
    import { Dispatcher } from '${entryPointUrl('telepathine/work')}'

    const first = await new Telepathine(0).start().ready()
    const second = await new Telepathine(0, [first.name]).start().joined()
    const [work, caller] = [first, second].map((peer) => new Dispatcher(peer))
    let finish
    const withdraw = work.serve('slow', () => new Promise((resolve) => (finish = resolve)))
    while (first.livePeers().length === 0 || caller.workers('slow').length === 0) await turn()
    ${steps}
    process.exit()`
  const script = new Script(t, await scriptFile(t, code))
  await script.ended
  return script.lines[0]
}

const fake = 'mock.timers.enable()'
const wrap = '{ const inner = setTimeout; globalThis.setTimeout = (...args) => inner(...args) }'

for (const [timers, install] of Object.entries({ fake, 'wrapped fake': `${fake}; ${wrap}` })) {
  const endsAtOnce = (stop: string): string => `
    const nextTurn = turn('waits')
    ${install}
    console.log(await Promise.race([${stop}.then(() => 'ended'), nextTurn]))`

  t.test(`with ${timers} timers, a worker that was never called stops immediately in a two-peer cluster`, async (t) => {
    t.equal(await firstLineOf(t, endsAtOnce('work.stop()')), 'ended')
  })

  t.test(`withdrawing a service with a call in flight resolves immediately with ${timers} timers`, async (t) => {
    const before = `caller.request('slow'); while (finish === undefined) await turn(); finish()`
    t.equal(await firstLineOf(t, `${before}; ${endsAtOnce('withdraw()')}`), 'ended')
  })
}

t.test('with setTimeout wrapped, stop() notifies other peers even if the worker was never called', async (t) => {
  const steps = `${wrap}
    await work.stop()
    console.log(caller.workers('slow').length)`
  t.equal(await firstLineOf(t, steps), '0')
})

t.test('with a wrapped setTimeout, withdrawing a service waits until the caller has its response', async (t) => {
  const steps = `${wrap}
    let answer = 'none'
    caller.request('slow').then((result) => (answer = result))
    while (finish === undefined) await turn()
    finish('answered')
    await withdraw()
    console.log(answer)`
  t.equal(await firstLineOf(t, steps), 'answered')
})
