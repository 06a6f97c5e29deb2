import { AsyncLocalStorage } from 'node:async_hooks'
import { setImmediate as turn } from 'node:timers/promises'
import t from 'tap'
import { outsideRequest } from '../../../lib/common/async/context.js'

const tenant = new AsyncLocalStorage<string>()
const read = (): string | undefined => tenant.getStore()

t.test("outsideRequest() hides the caller's async context, even after an await, and restores it", async (t) => {
  await tenant.run('red', async () => {
    t.strictSame(await outsideRequest(async () => [read(), await turn().then(read)]), [undefined, undefined])
    t.equal(read(), 'red')
  })
})

t.test('an AsyncLocalStorage store entered in one outsideRequest() call does not leak into the next', async (t) => {
  outsideRequest(() => tenant.enterWith('red'))
  t.strictSame([outsideRequest(read), read()], [undefined, undefined])
})

t.test('the async context in which the module is loaded does not leak into outsideRequest()', async (t) => {
  const url = new URL('../../../lib/common/async/context.ts?again', import.meta.url).href
  const loaded = (await tenant.run('red', () => import(url))) as { outsideRequest: typeof outsideRequest }
  t.equal(loaded.outsideRequest(read), undefined)
})
