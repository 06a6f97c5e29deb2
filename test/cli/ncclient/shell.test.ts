import { once } from 'node:events'
import { PassThrough } from 'node:stream'
import { text } from 'node:stream/consumers'
import t from 'tap'
import { History } from '../../../lib/cli/ncclient/history.js'
import { ControlRequests } from '../../../lib/cli/ncclient/requests.js'
import { Shell } from '../../../lib/cli/ncclient/shell.js'
import { on, serve } from '../../netcluster/fixtures/channels.js'
import { join } from 'node:path'
import { stat } from 'node:fs/promises'
import { isWindows } from '../../fixtures/platform.js'

t.test('completes names, dot commands and channels', async (t) => {
  const server = await serve(t, { Apple: {}, Avocado: {}, Banana: {} })
  const { agent } = await on(t, server, 'control')
  const shell = new Shell(
    new ControlRequests(agent),
    new PassThrough(),
    new PassThrough(),
    new PassThrough(),
    undefined,
  )
  t.strictSame(await shell.complete('showco'), [['showconfig('], 'showco'])
  t.strictSame(await shell.complete('nc.showc'), [['nc.showconfig(', 'nc.showchannel(', 'nc.showclient('], 'nc.showc'])
  t.strictSame(await shell.complete('.l'), [['.lc'], '.l'])
  t.strictSame(await shell.complete(`showchannel('A`), [['Apple', 'Avocado'], 'A'])
  t.strictSame(await shell.complete('zzz'), [[], 'zzz'])
})

t.test('prompts on a terminal, prints responses in order, and saves the history', async (t) => {
  const server = await serve(t, {})
  const { agent } = await on(t, server, 'control')
  const file = join(server.socketdir, 'history')
  const [input, output, errors] = [new PassThrough(), new PassThrough(), new PassThrough()]
  const shell = new Shell(new ControlRequests(agent), input, output, errors, await History.open(file))
  const running = shell.run()
  input.write('showchannel("none")\nshowchannel("control")\nnc\n.exit\n')
  t.equal(await running, true)
  const printed = await text(output.end())
  t.match(printed, /NC-#: /)
  t.ok(printed.indexOf('[\n') < printed.indexOf('"channel": "control"'))
  t.match(await text(errors.end()), /channel "none" does not exist/)
  t.strictSame((await History.open(file)).lines, ['.exit', 'nc', 'showchannel("control")', 'showchannel("none")'])
  if (!isWindows) t.equal((await stat(file)).mode & 0o777, 0o600)
})

t.test('rejects requests immediately while disconnected from the server', async (t) => {
  const server = await serve(t, {})
  const { agent } = await on(t, server, 'control')
  const requests = new ControlRequests(agent)
  const gone = once(agent.events, 'disconnect')
  await server.stop()
  await gone
  await t.rejects(async () => requests.functions['showconfig']?.run(), /showconfig: not connected/)
})
