import t from 'tap'
import { describeConnectionError } from '../../lib/queue/unreachable.js'

t.test('adds an explanation to client library errors that do not state their cause', async (t) => {
  const why = (message: string): string => describeConnectionError(new Error(message))
  t.match(why('Expected ConnectionOpenOk; got <ConnectionClose channel:0>'), /channel:0> \(.*virtual host/)
  t.match(why('error connecting - node provided an undefined error'), /closed the connection/)
  t.equal(why('wrong version number\n'), 'wrong version number')
})
