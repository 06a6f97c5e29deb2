import { EventEmitter } from 'node:events'
import sinon from 'sinon'
import t, { type Test } from 'tap'
import { play } from '../../../lib/cli/watch/player.js'
import { madeUpFilm } from '../../simulation/fixtures/films.js'

const leave = '\u001b[?1049l'

function started(t: Test, isTTY: boolean, env: NodeJS.ProcessEnv = {}) {
  const sandbox = sinon.createSandbox()
  t.teardown(() => sandbox.restore())
  sandbox.stub(process, 'env').value(env)
  const clock = sandbox.useFakeTimers({ toFake: ['setInterval', 'clearInterval', 'performance'] })
  const modes: boolean[] = []
  const input = Object.assign(new EventEmitter(), {
    isTTY,
    setRawMode: (isRaw: boolean) => modes.push(isRaw),
    resume() {},
    pause() {},
  })
  const written: string[] = []
  const output = Object.assign(new EventEmitter(), {
    isTTY,
    columns: 80,
    rows: 24,
    write: (text: string) => written.push(text) > 0,
  })
  const ended = play(madeUpFilm(5), input as unknown as NodeJS.ReadStream, output as unknown as NodeJS.WriteStream)
  return { clock, modes, output, written, ended, press: (key: string) => input.emit('data', Buffer.from(key)) }
}

t.test('an animation plays for 20 seconds, excluding pauses, and leaves its last frame on screen', async (t) => {
  const { clock, written, ended, press } = started(t, true)
  press(' ')
  await clock.tickAsync(30_000)
  t.match(written.at(-1), /It begins[^]*paused/)
  press(' ')
  await clock.tickAsync(19_900)
  t.notMatch(written.join(''), leave)
  await clock.tickAsync(200)
  await ended
  t.match(written.join('').split(leave)[1], /A <title>[^]*begins[^]*over/)
  t.match(written.join(''), '\u001b[32m●')
})

t.test('Ctrl-C restores the terminal, and leaves no timer or listener', async (t) => {
  const listeners = process.listenerCount('SIGTERM')
  const { clock, modes, written, ended, press } = started(t, true, { NO_COLOR: '1' })
  press('\u0003')
  await ended
  t.strictSame(modes, [true, false])
  t.match(written.join(''), leave)
  t.notMatch(written.join(''), /\[[\d;]+m/, 'NO_COLOR switches the colours off')
  t.strictSame([clock.countTimers(), process.listenerCount('SIGTERM')], [0, listeners])
})

t.test('a resize redraws the frame immediately', async (t) => {
  const { output, written, ended, press } = started(t, true)
  Object.assign(output, { rows: 12 }).emit('resize')
  t.equal(written.at(-1)?.split('\r\n').length, 12)
  press('q')
  await ended
})

t.test('without a terminal, prints each caption once and no escape codes', async (t) => {
  const { written, ended } = started(t, false)
  await ended
  const text = written.join('')
  t.strictSame(text.match(/A <title>|It begins|One waits|It is over/g), [
    'A <title>',
    'It begins',
    'One waits',
    'It is over',
  ])
  t.strictSame(text.match(/reached: \d/g), ['reached: 0', 'reached: 4', 'reached: 5'])
  t.notMatch(text, '\u001b')
})
