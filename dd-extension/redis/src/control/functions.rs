//! Stubs for `FUNCTION` and `FCALL`. Functions are not supported, so the server reports having
//! none.

use crate::command::Done;
use crate::protocol::arguments::{Arguments, is, value_of};
use crate::protocol::error_reply::ErrorReply;
use crate::protocol::reply::Reply;

pub(crate) fn list(args: Arguments<'_>, reply: &mut Reply) -> Done {
    let mut rest = args.iter();
    while let Some(option) = rest.next() {
        if is(option, "LIBRARYNAME") {
            value_of(&mut rest)?;
        } else if !is(option, "WITHCODE") {
            let option = String::from_utf8_lossy(option);
            return Err(ErrorReply::new(format!("ERR Unknown argument {option}")));
        }
    }
    reply.list(0);
    Ok(())
}

pub(crate) fn stats(_: Arguments<'_>, reply: &mut Reply) -> Done {
    reply.map(2);
    reply.text("running_script");
    reply.nothing();
    reply.text("engines");
    reply.map(1);
    reply.text("LUA");
    reply.map(2);
    for count in ["libraries_count", "functions_count"] {
        reply.text(count);
        reply.count(0);
    }
    Ok(())
}

pub(crate) fn flush(args: Arguments<'_>, reply: &mut Reply) -> Done {
    match *args {
        [] => reply.ok(),
        [option] if is(option, "SYNC") || is(option, "ASYNC") => reply.ok(),
        _ => {
            return Err(ErrorReply::of(
                "ERR FUNCTION FLUSH only supports SYNC|ASYNC option",
            ));
        }
    }
    Ok(())
}

pub(crate) fn kill(_: Arguments<'_>, _: &mut Reply) -> Done {
    Err(ErrorReply::of("NOTBUSY No scripts in execution right now."))
}

pub(crate) fn delete(_: Arguments<'_>, _: &mut Reply) -> Done {
    Err(ErrorReply::of("ERR Library not found"))
}

pub(crate) fn load(_: Arguments<'_>, _: &mut Reply) -> Done {
    Err(ErrorReply::of(
        "ERR functions are not kept here: send the code as a script, with EVAL",
    ))
}

pub(crate) fn call(_: Arguments<'_>, _: &mut Reply) -> Done {
    Err(ErrorReply::of("ERR Function not found"))
}
