import t from 'tap'
import { explainWriteError } from '../../../lib/common/disk/unwritable.js'

const failure = (code: string, syscall: string): Error => Object.assign(new Error(code), { code, syscall })

t.test('EROFS, and ENOENT from mkdir, are explained as a possibly read-only disk', async (t) => {
  t.equal(explainWriteError(failure('ENOENT', 'mkdir')), 'its disk may be read-only (ENOENT)')
  t.equal(explainWriteError(failure('EROFS', 'open')), 'its disk may be read-only (EROFS)')
  t.equal(explainWriteError(failure('ENOENT', 'open')), 'Error: ENOENT')
})
