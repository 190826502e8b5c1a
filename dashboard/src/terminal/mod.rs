//! A terminal in a container, on the socket `/api/terminal`.

use crate::Context;
use crate::socket::Socket;

/// Serves a socket whose user the server has checked. The server drops this future when the user's token ends.
pub async fn serve(_context: Context, _socket: Socket) {}
